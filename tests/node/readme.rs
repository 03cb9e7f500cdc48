//! The manual's command table matches the program's.

#[test]
fn the_command_table_is_true() {
    annulus::commands::table::check_readme(include_str!("../../src/manual/commands.md")).unwrap();
}
