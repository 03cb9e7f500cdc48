//! The checker allows exactly the results of the manual's table.

use super::*;

fn view(number: i64) -> Option<View> {
    Some(View { scope: Scope::Cart, numbers: (number != 0).then_some((0, number)).into_iter().collect() })
}

fn by(connection: usize) -> Operation {
    Operation { connection: Some(connection), outcome: Outcome::Acknowledged, ..Operation::default() }
}

fn increment(connection: usize, position: u32) -> Operation {
    Operation { adds: Some(Addition { field: 0, position, is_value: false }), ..by(connection) }
}

fn remove(connection: usize, seen: i64) -> Operation {
    Operation { removes: Some(Scope::Field(0)), view: view(seen), ..by(connection) }
}

fn set(connection: usize, position: u32, seen: i64) -> Operation {
    Operation { adds: Some(Addition { field: 0, position, is_value: true }), ..remove(connection, seen) }
}

/// The numbers that a connection may read after these operations, which run one after the other. 0 is an absent field.
fn allowed<const COUNT: usize>(connection: Option<usize>, mut operations: [Operation; COUNT]) -> Vec<i64> {
    for (operation, began) in operations.iter_mut().zip((0..).step_by(10)) {
        (operation.began, operation.ended) = (began, began + 5);
    }
    let checker = Checker::new(&operations, 0);
    assert_eq!(checker.check_all(), Ok(()));
    let read = |number| Operation { connection, began: 100, ended: 105, view: view(number), ..Operation::default() };
    (-64..256).filter(|number| checker.check(&read(*number)).is_ok()).collect()
}

#[test]
fn concurrent_writes_have_one_result() {
    assert_eq!(allowed(None, [increment(0, 0), increment(1, 1)]), [1 + 4]);
    assert_eq!(allowed(None, [increment(0, 0), increment(0, 1), remove(1, 1)]), [4]);
    assert_eq!(allowed(None, [increment(0, 0), increment(0, 1), set(1, 2, 1)]), [4 + 16]);
    assert_eq!(allowed(None, [set(0, 0, 0), set(1, 1, 0)]), [4]);
    assert_eq!(allowed(None, [set(0, 0, 0), set(1, 1, 0), remove(0, 1)]), [4]);
}

#[test]
fn a_write_in_doubt_may_count_and_a_refused_one_may_not() {
    let ending = |outcome, operation| Operation { outcome, view: None, ..operation };
    let increments = [ending(Outcome::InDoubt, increment(0, 0)), ending(Outcome::Refused, increment(0, 1))];
    assert_eq!(allowed(None, increments), [0, 1]);
    assert_eq!(allowed(None, [increment(0, 0), ending(Outcome::InDoubt, remove(1, 0)), increment(0, 1)]), [4, 5]);
    assert_eq!(allowed(None, [increment(0, 0), ending(Outcome::Refused, remove(1, 0))]), [1]);
}

#[test]
fn a_connection_reads_all_its_own_writes() {
    assert_eq!(allowed(Some(0), [increment(0, 0), increment(1, 1), increment(0, 2)]), [17, 21]);
    assert_eq!(allowed(Some(0), [increment(1, 0), remove(0, 1)]), [0]);
    assert_eq!(allowed(Some(0), [increment(0, 0), Operation { view: None, ..remove(0, 0) }]), [0]);
    assert_eq!(allowed(Some(0), [increment(0, 0), remove(1, 1)]), [0, 1]);
}
