//! Which CPUs the node runs on: `all`, a number of CPUs of the affinity mask, or a list of CPU numbers.
//!
//! Invariant: the result is not empty, ascending for a count and `all`, in the order given for a list, and within the
//! affinity mask. A CPU repeats only where unpinned cores outnumber the CPUs.

use std::collections::BTreeSet;

use super::ConfigLimits;

/// Highest CPU number that is accepted.
const CPU_MAX: usize = 8191;

/// Parses `text` against the CPUs that the process may use. A plain number is a count; a list has a comma or a dash
/// (`3,` or `3-3` is CPU 3 alone). A count takes the first CPUs of `affinity`.
pub fn parse(text: &str, affinity: &[usize]) -> Result<Vec<usize>, String> {
    assert!(!affinity.is_empty());
    let text = text.trim();
    if text == "all" {
        return Ok(ascending(affinity));
    }
    if !is_list(text) {
        let count: usize = text.parse().map_err(|_| refusal(text))?;
        return match count {
            0 => Err("0 cores cannot serve; give at least 1".to_owned()),
            _ if count > affinity.len() => Err(format!(
                "{count} cores are wanted, but this process may use {} ({}); --unpinned allows more cores than CPUs",
                affinity.len(),
                format(&ascending(affinity))
            )),
            _ => Ok(ascending(&affinity[..count])),
        };
    }
    let mut cpus: Vec<usize> = Vec::new();
    for part in text.strip_suffix(',').unwrap_or(text).split(',') {
        let (low, high) = part.split_once('-').unwrap_or((part, part));
        let low: usize = low.trim().parse().map_err(|_| refusal(text))?;
        let high: usize = high.trim().parse().map_err(|_| refusal(text))?;
        if low > high || high > CPU_MAX {
            return Err(refusal(text));
        }
        for cpu in low..=high {
            if !affinity.contains(&cpu) {
                return Err(format!(
                    "CPU {cpu} is not among those that this process may use ({})",
                    format(&ascending(affinity))
                ));
            }
            if cpus.contains(&cpu) {
                return Err(format!("CPU {cpu} is listed twice"));
            }
            cpus.push(cpu);
        }
    }
    assert!(!cpus.is_empty());
    Ok(cpus)
}

/// Like [`parse`], but a count may exceed the CPUs.
pub(super) fn parse_unpinned(text: &str, affinity: &[usize]) -> Result<Vec<usize>, String> {
    match text.trim().parse::<usize>() {
        Ok(count) if count > ConfigLimits::CORES_MAX => {
            Err(format!("{count} cores are more than {}", ConfigLimits::CORES_MAX))
        }
        Ok(count) if count > affinity.len() => {
            let cpus: Vec<usize> = affinity.iter().copied().cycle().take(count).collect();
            Ok(ascending(&cpus))
        }
        _ => parse(text, affinity),
    }
}

pub(super) fn ascending(cpus: &[usize]) -> Vec<usize> {
    let mut cpus = cpus.to_vec();
    cpus.sort_unstable();
    cpus
}

/// The value of `cores` that gives `cpus`: a list, or a count if CPUs repeat.
pub(super) fn setting(cpus: &[usize]) -> String {
    let has_repeats = cpus.iter().collect::<BTreeSet<_>>().len() < cpus.len();
    if has_repeats { cpus.len().to_string() } else { format(cpus) }
}

/// A list that [`parse`] reads back, ranges shortened.
pub fn format(cpus: &[usize]) -> String {
    let mut parts: Vec<String> = Vec::new();
    let mut rest = cpus;
    while let Some(first) = rest.first() {
        let run = rest.iter().zip(*first..).take_while(|(cpu, expected)| **cpu == *expected).count();
        match run {
            1 => parts.push(first.to_string()),
            _ => parts.push(format!("{first}-{}", first + run - 1)),
        }
        rest = &rest[run..];
    }
    let text = parts.join(",");
    if is_list(&text) { text } else { format!("{text},") }
}

/// Whether `text` is a list of CPUs rather than a count.
pub(super) fn is_list(text: &str) -> bool {
    text.contains([',', '-'])
}

fn refusal(text: &str) -> String {
    format!("`{text}` is neither `all`, a number of cores, nor a list of CPUs such as 0,2-3")
}
