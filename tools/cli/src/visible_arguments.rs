//! Masks passwords and tokens in the command line that `ps` shows to every user of the machine.

use std::os::unix::ffi::OsStrExt as _;

use crate::conventions::original_arguments;
use crate::os;

const MASK: u8 = b'*';

/// Overwrites the credentials in this process's command line, if the system allows it.
pub fn mask() {
    let words = Vec::from_iter(original_arguments().iter().map(|word| word.as_bytes().to_vec()));
    let masked = masked(words.clone());
    if masked != words {
        // The command works without it, and its environment offers safer ways to pass a password.
        let _ = os::replace_command_line(&words.join(&0), &masked.join(&0));
    }
}

/// Returns the words with the same lengths, and with each secret byte replaced.
fn masked(mut words: Vec<Vec<u8>>) -> Vec<Vec<u8>> {
    let mut previous = Vec::new();
    for word in &mut words {
        let flag = std::mem::replace(&mut previous, word.clone());
        mask_value(&flag, word);
        if let Some(equals) = word.iter().position(|byte| *byte == b'=') {
            let (flag, value) = word.split_at_mut(equals + 1);
            mask_value(&flag[..equals], value);
        }
    }
    words
}

/// Masks the secret part of `value`, if `flag` takes one. A member's flags may have a single dash.
fn mask_value(flag: &[u8], value: &mut [u8]) {
    if !flag.starts_with(b"-") || flag.contains(&b'=') {
        return;
    }
    let is_password = flag.ends_with(b"-password") && !flag.ends_with(b"-no-password");
    if is_password || flag.ends_with(b"-jwt-token") {
        value.fill(MASK);
    } else if flag.ends_with(b"-user")
        && let Some(colon) = value.iter().position(|byte| *byte == b':')
    {
        value[colon + 1..].fill(MASK);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_credentials_are_masked() {
        for (line, shown) in [
            ("--user kim:a:b watch k", "--user kim:*** watch k"),
            ("--user=kim:a=b --password=abc k", "--user=kim:*** --password=*** k"),
            ("--user kim --password abc --password-file f", "--user kim --password *** --password-file f"),
            ("-discovery-password abc --dest-user=a:b", "-discovery-password *** --dest-user=a:*"),
            (
                "--auth-jwt-token abc --initial-cluster-token t",
                "--auth-jwt-token *** --initial-cluster-token t",
            ),
            ("--no-password kim my-password v", "--no-password kim my-password v"),
        ] {
            let words = line.split(' ').map(|word| word.as_bytes().to_vec()).collect();
            assert_eq!(String::from_utf8(masked(words).join(&b' ')).unwrap(), shown);
        }
    }
}
