//! The `annulus` binary: parses the command line and calls what it asks for.

use std::io::{ErrorKind, IsTerminal, Write};
use std::process::ExitCode;

use annulus::boot::check;
use annulus::command_line::admin::{self, Credentials};
use annulus::command_line::transfer::TransferError;
use annulus::command_line::{self, Action, Invocation};
use annulus::node::telemetry::logging;

#[global_allocator]
static ALLOCATOR: annulus::env::Allocator = annulus::env::Allocator;

/// The commit of this build. A macro in the binary reads it, because a build script would recompile the library at
/// every commit.
const COMMIT: &str = git_version::git_version!(
    args = ["--always", "--abbrev=12", "--exclude=*", "--dirty=-modified"],
    prefix = "commit ",
    fallback = "commit unknown: built without git"
);

// A release build has no deliberate bugs: `mutated` is a `const fn` only where they are left out, so this fails to
// compile otherwise.
#[cfg(panic = "abort")]
const _: () = assert!(!annulus_cluster::base::mutation::mutated(annulus_cluster::base::mutation::Mutation::AckBeforeW));

fn main() -> ExitCode {
    let invocation = match command_line::parse_action() {
        Ok(Action::Invocation(invocation)) => invocation,
        Ok(Action::Tool(tool)) => return report_admin(tool.run().map(|text| (text, true))),
        Ok(other) => unreachable!("this library has no action {other:?}"),
        Err(refusal) if refusal.code == 0 => return print(&refusal.text, 0),
        Err(refusal) => {
            eprintln!("{}", refusal.text);
            return ExitCode::from(refusal.code);
        }
    };
    match invocation {
        Invocation::Serve(config) => match annulus::boot::serve(*config) {
            Ok(()) => ExitCode::SUCCESS,
            Err(error) => fail(&error, error.exit_code()),
        },
        Invocation::Check(config) => report_check(&check::run(&config, check::Ports::Probe)),
        Invocation::CheckAndMeasure(config) => report_check(&check::run_and_measure(&config)),
        Invocation::Admin(question) => report_admin(admin::run_and_judge(&question, &Credentials::default())),
        Invocation::AdminAs(question, credentials) => report_admin(admin::run_and_judge(&question, &credentials)),
        Invocation::CheckStatus(question) => report_admin(admin::check_as(&question, &Credentials::default())),
        Invocation::CheckStatusAs(question, credentials) => report_admin(admin::check_as(&question, &credentials)),
        Invocation::Top(top) => top.run().map_or_else(|error| fail(&error, error.exit_code()), |()| ExitCode::SUCCESS),
        Invocation::Restore(restore) => report(command_line::restore::run(&restore)),
        Invocation::RestoreAsNewCluster { snapshot, data, name } => {
            report(command_line::restore::run_as_new_cluster(&snapshot, &data, &name))
        }
        Invocation::Backups(request) => report_admin(request.run()),
        Invocation::ForgetMissing(data) => report(command_line::forget_missing::run(&data)),
        Invocation::Dev(request) => match annulus::command_line::dev::run(&request) {
            Ok(()) => ExitCode::SUCCESS,
            Err(error) => fail(&error, error.exit_code()),
        },
        Invocation::Import(import) => report_transfer(import.run()),
        Invocation::Export(export) => report_transfer(export.run()),
        Invocation::Man(directory) => match command_line::write_man_pages(&directory) {
            Ok(()) => ExitCode::SUCCESS,
            Err(error) => {
                eprintln!("annulus: cannot write man pages into {}: {error}", directory.display());
                ExitCode::from(command_line::EXIT_FAILED)
            }
        },
        Invocation::Help(text) if !std::io::stdout().is_terminal() => write(text.as_bytes(), 0),
        Invocation::Help(text) => {
            command_line::help::show(&text);
            ExitCode::SUCCESS
        }
        Invocation::Print(text) => print(&text, 0),
        Invocation::Version => print(&format!("{} ({COMMIT})", command_line::version_text()), 0),
        Invocation::Completions(shell) => {
            let mut script = Vec::new();
            command_line::write_completions(shell, &mut script);
            write(&script, 0)
        }
    }
}

fn report_check(report: &check::Report) -> ExitCode {
    print(&report.to_string(), if report.failed() { command_line::EXIT_PREFLIGHT } else { 0 })
}

/// Prints the reply to an admin request, which may itself report a failure.
fn report_admin(result: Result<(String, bool), admin::AdminError>) -> ExitCode {
    match result {
        Ok((text, is_good)) => print(&text, if is_good { 0 } else { command_line::EXIT_FAILED }),
        Err(error) => fail(&error, error.exit_code()),
    }
}

/// Prints what a command has done, or why it has failed.
fn report(result: Result<String, impl std::fmt::Display>) -> ExitCode {
    match result {
        Ok(text) => print(&text, 0),
        Err(error) => fail(&error, command_line::EXIT_FAILED),
    }
}

fn report_transfer(result: Result<String, TransferError>) -> ExitCode {
    match result {
        Ok(text) => print(&text, 0),
        Err(TransferError::Different(text)) => print(&text, command_line::EXIT_FAILED),
        Err(error) => fail(&error, error.exit_code()),
    }
}

fn fail(error: &impl std::fmt::Display, exit_code: u8) -> ExitCode {
    logging::write_last(&format!("annulus: {error}\n"));
    ExitCode::from(exit_code)
}

fn print(text: &str, exit_code: u8) -> ExitCode {
    write(format!("{text}\n").as_bytes(), exit_code)
}

fn write(bytes: &[u8], exit_code: u8) -> ExitCode {
    let mut out = std::io::stdout().lock();
    match out.write_all(bytes).and_then(|()| out.flush()) {
        // A closed pipe is the reader's choice.
        Err(error) if error.kind() != ErrorKind::BrokenPipe => {
            fail(&format!("standard output: {error}"), command_line::EXIT_FAILED)
        }
        _ => ExitCode::from(exit_code),
    }
}
