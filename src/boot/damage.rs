//! Damage that recovery finds on a standalone node. No replica has the lost records, and older values or deleted keys
//! would take their place. So the node does not start until its operator has accepted that.
//!
//! Recovery may remove a useless file, and finds other damage again at each start. So two text files record the state:
//!
//! * `found-damage` has the findings of a refused start. While it exists, every start is refused.
//! * `accepted-damage` has the findings that the node starts with. `annulus admin forget-missing` writes `*` into it,
//!   which the next start replaces by what it finds.
//!
//! Invariant: damage that appears after an acceptance refuses a start again.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::Path;

use annulus_engine::Corruption;

use super::BootError;

const FOUND: &str = "found-damage";
const ACCEPTED: &str = "accepted-damage";
const ALL: &str = "*";
/// An error names so many findings. The file has all.
const NAMED_MAX: usize = 3;

type Findings = BTreeSet<String>;

/// Fails if records may be lost, unless the operator has accepted that.
pub(super) fn check(data: &Path, damage: &[Corruption]) -> Result<(), BootError> {
    let shown = data.display();
    let losses = damage.iter().filter(|finding| finding.may_have_lost_records()).map(ToString::to_string).collect();
    let found = record(data, &losses).map_err(|error| BootError::Data(format!("{shown}: {FOUND}: {error}")))?;
    if found.is_empty() {
        return Ok(());
    }
    Err(BootError::Preflight(format!(
        "{shown} is damaged ({}). Acknowledged writes may be lost, and this node has no replica. Restore a backup, or \
         start without them after `annulus admin forget-missing --data {shown}`",
        summary(&found)
    )))
}

/// Updates both files, and returns the findings that were not accepted.
fn record(data: &Path, losses: &Findings) -> io::Result<Findings> {
    let (mut found, accepted) = (read(data, FOUND)?, read(data, ACCEPTED)?);
    let (still_accepted, new): (Findings, Findings) =
        losses.iter().cloned().partition(|finding| accepted.contains(finding) || accepted.contains(ALL));
    if !new.is_subset(&found) {
        found.extend(new);
        write(data, FOUND, &found)?;
    }
    if still_accepted != accepted {
        write(data, ACCEPTED, &still_accepted)?;
    }
    Ok(found)
}

/// A summary of the damage for which starts are refused, if there is any.
pub(crate) fn found(data: &Path) -> io::Result<Option<String>> {
    let found = read(data, FOUND)?;
    Ok((!found.is_empty()).then(|| summary(&found)))
}

/// Accepts whatever damage the next start finds.
pub(crate) fn accept(data: &Path) -> io::Result<()> {
    write(data, ACCEPTED, &[ALL.to_owned()].into())?;
    write(data, FOUND, &Findings::new())
}

fn summary(findings: &Findings) -> String {
    findings.iter().take(NAMED_MAX).cloned().collect::<Vec<_>>().join("; ")
}

fn read(data: &Path, name: &str) -> io::Result<Findings> {
    match fs::read(data.join(name)) {
        Ok(bytes) => Ok(String::from_utf8_lossy(&bytes).lines().map(str::to_owned).collect()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Findings::new()),
        Err(error) => Err(error),
    }
}

/// Replaces a file durably, or removes it if there are no findings.
fn write(data: &Path, name: &str, findings: &Findings) -> io::Result<()> {
    let (path, new) = (data.join(name), data.join(format!("{name}.new")));
    if !findings.is_empty() {
        let mut file = File::create(&new)?;
        findings.iter().try_for_each(|finding| writeln!(file, "{finding}"))?;
        file.sync_all()?;
        fs::rename(new, path)?;
    } else if path.exists() {
        fs::remove_file(path)?;
    }
    File::open(data)?.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_acceptance_covers_the_damage_of_its_time_only() {
        let directory = tempfile::tempdir().unwrap();
        let starts = |offsets: &[u64]| {
            let finding = |offset: &u64| Corruption { path: "a.log".into(), offset: *offset, what: "a frame is bad" };
            check(directory.path(), &offsets.iter().map(finding).collect::<Vec<_>>()).is_ok()
        };
        assert!(starts(&[]) && !starts(&[1]) && !starts(&[]), "a refusal outlasts its cause");
        accept(directory.path()).unwrap();
        assert!(starts(&[1, 2]) && starts(&[2]) && !starts(&[1, 2]));
        accept(directory.path()).unwrap();
        assert!(starts(&[]));
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 0);
    }
}
