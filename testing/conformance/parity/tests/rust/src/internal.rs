pub fn for_other_crates() {}
