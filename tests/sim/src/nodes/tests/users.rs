//! Scripted executions of users: a change holds on every node, also on one that returns, joins or has lost its disk.

use super::scripted::{Outcome, three_nodes};
use crate::checkers::Promise;
use crate::clock::SECOND;
use crate::nodes::World;
use crate::nodes::shape::Shape;

impl World {
    /// Waits until a node lets clients in, and tells whether a login succeeds at that moment.
    fn logs_in(&mut self, node: usize, credentials: &str) -> Outcome<bool> {
        self.run_to("the users", |world| world.machines[node].serving().is_some_and(|node| !node.users.are_awaited()))?;
        Ok(self.try_script(node, &format!("AUTH {credentials}"))? == "+OK")
    }
}

#[test]
fn a_returning_node_refuses_a_user_that_was_deleted_meanwhile() -> Outcome {
    let (mut world, [first, second, third]) = World::founded(three_nodes(), "k")?;
    world.script(first, "ACL SETUSER old on >one; ACL SETUSER kept on >two")?;
    world.run_until(world.now + SECOND)?;
    assert!(world.logs_in(third, "old one")?);
    world.crash(third, 3 * SECOND, true);
    assert_eq!(world.script(second, "ACL DELUSER old")?, ":1");
    assert!(!world.logs_in(third, "old one")? && world.logs_in(third, "kept two")?);
    world.lose_power(first);
    world.machines[first].replace_disk();
    assert!(world.logs_in(first, "kept two")?);
    Ok(())
}

#[test]
fn a_node_that_is_cut_off_keeps_its_users_and_changes_none() -> Outcome {
    let (mut world, [first, second, third]) = World::founded(three_nodes(), "k")?;
    world.script(third, "ACL SETUSER app on >one")?;
    world.cut(third, &[first, second]);
    assert!(world.try_script(third, "ACL SETUSER app >lost")?.starts_with("-NOQUORUM"));
    world.script(first, "ACL SETUSER app <one >two")?;
    assert!(world.logs_in(third, "app one")?);
    world.mend()?;
    world.run_until(world.now + 3 * SECOND)?;
    for (password, is_right) in [("one", false), ("lost", false), ("two", true)] {
        assert_eq!(world.logs_in(third, &format!("app {password}"))?, is_right, "{password}");
    }
    Ok(())
}

#[test]
fn a_new_node_has_the_users_before_its_first_client() -> Outcome {
    let mut world = World::scripted(Shape { founders: 1, ..three_nodes() });
    world.start(0);
    world.wait(Promise::Convergence, |world| world.unsettled(1))?;
    world.script(0, "ACL SETUSER app on >one")?;
    world.start(1);
    assert!(world.logs_in(1, "app one")?);
    Ok(())
}

#[test]
fn a_node_that_has_lost_its_disk_remembers_that_it_lacks_the_users() -> Outcome {
    let (mut world, [first, second, _]) = World::founded(three_nodes(), "k")?;
    world.script(second, "ACL SETUSER app on >one")?;
    world.lose_power(first);
    world.machines[first].replace_disk();
    world.run_to("an incomplete table on disk", |world| {
        world.machines[first].control().is_some_and(|control| control.host().files.users.is_incomplete)
    })?;
    world.crash(first, SECOND, true);
    assert!(world.logs_in(first, "app one")?);
    Ok(())
}
