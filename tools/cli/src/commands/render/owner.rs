//! The value of `--owner`.

use std::str::FromStr;

/// The ids of a user and a group. `None` leaves one unchanged.
#[derive(Clone, Copy, Default)]
pub struct Owner {
    pub user: Option<u32>,
    pub group: Option<u32>,
}

impl FromStr for Owner {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (user, group) = text.split_once(':').unwrap_or((text, ""));
        if user.is_empty() && group.is_empty() {
            return Err("expected USER, USER:GROUP or :GROUP".into());
        }
        Ok(Self { user: id_of(user, "/etc/passwd")?, group: id_of(group, "/etc/group")? })
    }
}

/// Returns the id for a name or a number, and `None` for an empty name. `database` is `/etc/passwd` or `/etc/group`.
/// Reads the file itself, because a static binary cannot load the name services of the system.
fn id_of(name: &str, database: &str) -> Result<Option<u32>, String> {
    if name.is_empty() {
        return Ok(None);
    }
    // The system reads the highest id as "unchanged".
    if let Ok(id) = name.parse::<u32>()
        && id != u32::MAX
    {
        return Ok(Some(id));
    }

    let entries = std::fs::read_to_string(database).unwrap_or_default();
    let id = entries.lines().find_map(|line| match line.split(':').collect::<Vec<_>>()[..] {
        [entry, _password, id, ..] if entry == name => id.parse().ok(),
        _ => None,
    });
    id.map(Some).ok_or_else(|| format!("{name} is not in {database}, pass its number"))
}
