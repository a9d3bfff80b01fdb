//! The panic handler.
//!
//! A panic on an HTTP worker thread closes only that connection. Any other panic aborts the
//! process, because an actor cannot be restarted: its mailbox stays closed, and the agent would
//! keep responding to health checks without making decisions. The service manager then starts a new
//! agent.

use crate::logging::CRITICAL;
use std::panic::PanicHookInfo;

pub fn install() {
    std::panic::set_hook(Box::new(|panic| {
        let on_http_worker = pgherd_web::is_http_worker();
        let consequence = if on_http_worker {
            "closing this connection"
        } else {
            "aborting"
        };
        log::error!(target: CRITICAL, "{}; {consequence}; please report it as a bug", describe(panic));
        if !on_http_worker {
            log::logger().flush();
            std::process::abort();
        }
    }));
}

fn describe(panic: &PanicHookInfo) -> String {
    let thread = std::thread::current();
    let location = panic
        .location()
        .map_or_else(|| "an unknown location".to_owned(), ToString::to_string);
    let payload = panic.payload();
    let text = payload
        .downcast_ref::<&str>()
        .copied()
        .or_else(|| payload.downcast_ref::<String>().map(String::as_str));
    let message = text.unwrap_or("no message");
    format!(
        "panic in thread {} at {location}: {message}",
        thread.name().unwrap_or("(unnamed)")
    )
}

#[cfg(test)]
mod tests {
    use std::process::{Command, ExitStatus};

    /// Selects the scenario of the child process. The test is the child if this variable is set.
    const JOB: &str = "PGHERD_PANIC_TEST";

    /// Reruns this test in a child process, because the panic hook is process-wide.
    fn run_child(job: &str) -> ExitStatus {
        let mut child = Command::new(std::env::current_exe().unwrap());
        child.args([
            "--exact",
            "panics::tests::panics_end_the_process_except_on_http_workers",
            "--nocapture",
        ]);
        child
            .env(JOB, job)
            .env("RUST_BACKTRACE", "0")
            .output()
            .unwrap()
            .status
    }

    #[test]
    fn panics_end_the_process_except_on_http_workers() {
        use std::os::unix::process::ExitStatusExt;
        let Ok(job) = std::env::var(JOB) else {
            assert!(run_child("http worker").success());
            assert_eq!(run_child("actor").signal(), Some(6), "an abort");
            return;
        };
        super::install();
        let arbiter = actix_rt::System::new().block_on(async { actix_rt::Arbiter::new() });
        let (sender, receiver) = std::sync::mpsc::channel();
        arbiter.spawn(async move {
            if job == "http worker" {
                pgherd_web::worker::mark_http_worker();
            }
            actix_rt::spawn(async { panic!("on purpose") });
            actix_rt::task::yield_now().await;
            let _ = sender.send(());
        });
        receiver
            .recv_timeout(std::time::Duration::from_secs(30))
            .unwrap();
    }
}
