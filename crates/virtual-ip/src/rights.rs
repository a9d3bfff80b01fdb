//! The Linux capabilities that virtual IP addresses require. systemd grants them to the agent as
//! ambient capabilities, which every child process would inherit. Only the guard process may
//! inherit them, and the scripts of a member without `virtual_ip`.

use rustix::io::Errno;
use rustix::process::Pid;
use rustix::thread::{
    CapabilitySet, CapabilitySets, capabilities, configure_capability_in_ambient_set,
    set_capabilities,
};

const CHANGES_ADDRESSES: CapabilitySet = CapabilitySet::NET_ADMIN;
const ANNOUNCES: CapabilitySet = CapabilitySet::NET_RAW;
const REQUIRED: CapabilitySet = CHANGES_ADDRESSES.union(ANNOUNCES);

/// The capabilities of a process.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub struct Rights {
    /// CAP_NET_ADMIN, which is required to add and remove addresses.
    pub changes_addresses: bool,
    /// CAP_NET_RAW, which is required to announce addresses.
    pub announces: bool,
}

/// The capabilities of this thread.
pub fn rights() -> Rights {
    read(None).unwrap_or(Rights {
        changes_addresses: false,
        announces: false,
    })
}

/// The capabilities of another process. `None` if they cannot be read.
pub fn rights_of(pid: i32) -> Option<Rights> {
    read(Some(Pid::from_raw(pid)?)).ok()
}

fn read(pid: Option<Pid>) -> Result<Rights, Errno> {
    let has = capabilities(pid)?.effective;
    Ok(Rights {
        changes_addresses: has.contains(CHANGES_ADDRESSES),
        announces: has.contains(ANNOUNCES),
    })
}

/// Prevents child processes of this thread, and of threads that it creates later, from inheriting
/// the capabilities. Neither PostgreSQL nor its superusers should have them.
///
/// This process keeps them even without a virtual IP address. It could not otherwise inspect or
/// fence a running PostgreSQL that has inherited them from another agent.
pub fn keep_from_children() {
    // The kernel also removes them from the ambient set.
    update(|sets| sets.inheritable -= REQUIRED);
}

/// Lets child processes of this thread inherit the capabilities, if this process has them.
pub fn pass_to_children() {
    update(|sets| sets.inheritable |= sets.permitted & REQUIRED);
    for right in REQUIRED {
        // Fails if this process lacks the capability.
        let _ = configure_capability_in_ambient_set(right, true);
    }
}

fn update(change: impl FnOnce(&mut CapabilitySets)) {
    let Ok(current) = capabilities(None) else {
        return;
    };
    let mut sets = current;
    change(&mut sets);
    // A system call filter may forbid capset, so a process without the capabilities avoids it.
    if sets != current {
        // The kernel permits any change within the permitted set.
        let _ = set_capabilities(None, sets);
    }
}
