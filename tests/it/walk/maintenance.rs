//! Maintenance mode.

use super::world::{Ending, World};

/// `pgherd pause --wait`. Every registered member is paused when the command returns.
pub fn pause(world: &mut World) -> Ending {
    toggle(world, "pause")
}

/// `pgherd resume --wait`.
pub fn resume(world: &mut World) -> Ending {
    toggle(world, "resume")
}

fn toggle(world: &mut World, command: &'static str) -> Ending {
    let on = command == "pause";
    let pending = world.pgherd(&[command, "test", "--wait"]);
    Box::new(move |world| {
        let response = pending.end(world);
        if !response.done {
            return;
        }
        for node in world.members() {
            let name = world.name(node);
            let key = world
                .cluster
                .keys()
                .get(&format!("members/{name}"))
                .map(|key| key.json())
                .unwrap_or_default();
            // The command cannot wait for an agent that has just started and is not registered yet.
            if key.is_null() && !world.settled {
                continue;
            }
            assert_eq!(
                key["pause"] == true,
                on,
                "{command} is done, and {name} does not know it: {key}"
            );
        }
    })
}
