//! Clients of Python and JavaScript come from their registries, in pinned versions, into `target/clients`. `redis-cli` and
//! the clients of PHP and Ruby are Debian's packages: root installs them, any other user is told the command.
//!
//! Invariant: a returned interpreter can be run, and its scripts have a timeout unless the caller ends them.

use crate::shell::{self, apt};
use std::path::{Path, PathBuf};
use std::process::Command;

/// A script that takes longer counts as hung.
const SCRIPT_SECONDS: &str = "300";
/// The same for a library's own test suite.
const SUITE_SECONDS: &str = "1800";
/// The same for a campaign of a million commands.
const CAMPAIGN_SECONDS: &str = "7200";

fn scripts() -> PathBuf {
    shell::root().join("tools/clients")
}

/// A program that has the packages for the scripts of its language.
pub(crate) struct Interpreter {
    program: String,
    directory: PathBuf,
    seconds: &'static str,
}

impl Interpreter {
    fn new(program: &str) -> Self {
        Self { program: program.into(), directory: scripts(), seconds: SCRIPT_SECONDS }
    }

    /// `script` is a file's name and its arguments, with spaces between them.
    pub(crate) fn command(&self, script: &str) -> Command {
        let mut command = shell::command("timeout", &[self.seconds, &self.program]);
        command.args(script.split(' ')).current_dir(&self.directory);
        // Python would leave compiled modules beside the scripts, and print progress only at the end.
        command.env("PYTHONDONTWRITEBYTECODE", "1").env("PYTHONUNBUFFERED", "1");
        command
    }

    /// A script without a timeout, for a caller that ends it by a signal.
    pub(crate) fn unlimited(&self, script: &str) -> Command {
        let mut command = shell::command(&self.program, &[script]);
        command.current_dir(&self.directory);
        command
    }
}

pub(crate) fn python(place: &Path) -> Result<Interpreter, String> {
    python_with(place, "requirements.txt")
}

pub(crate) fn python_web(place: &Path) -> Result<Interpreter, String> {
    python_with(place, "requirements-frameworks.txt")
}

pub(crate) fn python_for_campaign(place: &Path) -> Result<Interpreter, String> {
    Ok(Interpreter { seconds: CAMPAIGN_SECONDS, ..python(place)? })
}

/// Python's job queues, and Bull and BullMQ, which the Python script starts.
pub(crate) fn queues(place: &Path) -> Result<Interpreter, String> {
    node(place)?;
    Ok(Interpreter { seconds: CAMPAIGN_SECONDS, ..python_with(place, "requirements-queues.txt")? })
}

/// The libraries whose own tests run, and pytest. The script downloads the tests.
pub(crate) fn suites(place: &Path) -> Result<Interpreter, String> {
    Ok(Interpreter { seconds: SUITE_SECONDS, ..python_with(place, "requirements-suites.txt")? })
}

/// A virtual environment with the pinned packages.
fn python_with(place: &Path, requirements: &str) -> Result<Interpreter, String> {
    let environment = place.join("python");
    let interpreter = environment.join("bin/python");
    let python = interpreter.to_string_lossy().into_owned();
    if shell::output(&mut shell::command(&python, &["-m", "pip", "--version"])).is_err() {
        let path = environment.to_string_lossy().into_owned();
        let create = || shell::run(&mut shell::command("python3", &["-m", "venv", "--clear", &path]));
        if create().is_err() {
            apt("python3 python3-venv")?;
            create()?;
        }
    }
    let requirements = scripts().join(requirements).to_string_lossy().into_owned();
    let options = ["-m", "pip", "install", "--quiet", "--disable-pip-version-check", "--requirement", &requirements];
    shell::run(&mut shell::command(&python, &options))?;
    Ok(Interpreter::new(&python))
}

/// `node_modules` beside copies of the scripts and their manifest, since node looks for modules beside the script.
pub(crate) fn node(place: &Path) -> Result<Interpreter, String> {
    let directory = place.join("node");
    std::fs::create_dir_all(&directory).map_err(|error| error.to_string())?;
    for file in std::fs::read_dir(scripts()).map_err(|error| error.to_string())?.flatten() {
        let (from, to) = (file.path(), directory.join(file.file_name()));
        if from.extension().is_some_and(|ending| ending == "mjs" || ending == "json") {
            std::fs::copy(&from, &to).map_err(|error| format!("{}: {error}", from.display()))?;
        }
    }
    shell::install_node_packages(&directory)?;
    Ok(Interpreter { directory, ..Interpreter::new("node") })
}

pub(crate) fn cli(_place: &Path) -> Result<Interpreter, String> {
    if !shell::exists("redis-cli") {
        apt("redis-tools")?;
    }
    Ok(Interpreter::new("bash"))
}

pub(crate) fn php(_place: &Path) -> Result<Interpreter, String> {
    let probe = "require 'Illuminate/autoload.php'; require 'Predis/autoload.php'; new Redis();";
    if shell::output(&mut shell::command("php", &["-r", probe])).is_err() {
        apt("php-cli php-redis php-predis php-laravel-framework")?;
    }
    Ok(Interpreter::new("php"))
}

pub(crate) fn ruby(_place: &Path) -> Result<Interpreter, String> {
    let probe = "%w[redis activesupport rack-attack connection_pool].each { |name| gem name }";
    if shell::output(&mut shell::command("ruby", &["-e", probe])).is_err() {
        apt("ruby ruby-redis ruby-activesupport ruby-rack-attack ruby-connection-pool")?;
    }
    Ok(Interpreter::new("ruby"))
}
