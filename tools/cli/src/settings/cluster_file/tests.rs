use std::os::unix::fs::PermissionsExt as _;

use proptest::prelude::*;

use super::*;

/// A file of the first release that had them, in the middle of a rotation of its CA. Its keys protect nothing.
const FORMAT_1: &str = include_str!("format-1.yaml");

fn example() -> String {
    let voters = Members::from([
        ("m1".into(), "10.0.0.1".parse().unwrap()),
        ("m2".into(), "[fd00::2]:4000".parse().unwrap()),
    ]);
    new_text(&voters, Some("s3://backups/a"), &Secrets::generate().unwrap()).unwrap().0
}

fn refusal(text: &str) -> String {
    ClusterFile::parse(text).err().unwrap_or_else(|| panic!("is accepted: {text}"))
}

#[test]
fn a_file_of_the_first_format_opens_whole() {
    let file = ClusterFile::parse(FORMAT_1).unwrap();
    assert_eq!(file.listing().voters, "m1=https://10.0.0.1:2380,m2=https://m2.example.com:4001");
    assert_eq!(file.names(), "m1,m2,o1");
    assert_eq!(file.secrets.backup_keys.len(), 2);
    assert_eq!(file.secrets.ca.bundle().matches("BEGIN CERTIFICATE").count(), 2);
}

#[test]
fn addresses_have_default_ports_and_a_strict_form() {
    for (text, client, peer) in [
        ("10.0.0.1", "10.0.0.1:2379", "10.0.0.1:2380"),
        ("M1.example.com:4000", "m1.example.com:4000", "m1.example.com:4001"),
        ("m1:4000:5000", "m1:4000", "m1:5000"),
        ("fd00::1", "[fd00::1]:2379", "[fd00::1]:2380"),
        ("[fd00:0::1]:1:3", "[fd00::1]:1", "[fd00::1]:3"),
    ] {
        let address: Address = text.parse().unwrap();
        assert_eq!(
            [address.client_url(), address.peer_url()],
            [client, peer].map(|at| format!("https://{at}"))
        );
        assert_eq!(address.to_string().parse(), Ok(address));
    }

    let invalid = [
        "",
        "0.0.0.0",
        "::",
        "10.0.0.256",
        "10.0.1",
        "https://a:1",
        "a:",
        "a:0",
        "a:65535",
        "a:1:1",
        "a b",
        "a,b",
        "[::1]1",
    ];
    for text in invalid {
        assert!(text.parse::<Address>().is_err(), "{text}");
    }
}

#[test]
fn each_mistake_is_named() {
    let text = example();
    for (from, to, reason) in [
        ("format: 1", "format: 2", "upgrade Folkmoot"),
        ("m2:", "m1:", "duplicate"),
        ("[fd00::2]:4000", "10.0.0.1:2380", "m1 and m2 have the same address"),
        ("[fd00::2]:4000", "https://10.0.0.2", "expected a host name"),
        ("m2:", "m=2:", "invalid member name"),
        ("backup-to: \"s3://backups/a\"", "", "decline backups"),
        ("s3://backups/a", "backups", "invalid backup-to"),
        ("\nsettings:", "\nsettings:\n  quota: 1", "quota"),
        ("\nsettings:", "\nsettings:\n  force-new-cluster: true", "pass it as a flag"),
        ("\nsettings:", "\nsetings:", "setings"),
        ("root-password: \"", "root-password: \"x", "cluster rotate"),
    ] {
        let message = refusal(&text.replace(from, to));
        assert!(message.contains(reason), "{to}: {message}");
    }
}

#[test]
fn line_ends_and_trailing_blanks_change_nothing() {
    let text = example();
    let checksum = |text: &str| ClusterFile::parse(text).unwrap().secrets.checksum();
    for saved in [text.replace('\n', "\r\n"), text.trim_end().to_owned(), format!("---\n{text}\n\n")] {
        assert_eq!(checksum(&saved), checksum(&text));
    }
}

#[test]
fn a_change_keeps_comments_the_mode_and_a_link() {
    let folder = tempfile::tempdir().unwrap();
    let [path, link] = ["real.yaml", "link.yaml"].map(|name| folder.path().join(name));
    let text = example().replace("  m1:", "  # in the cellar\n  m1:");
    std::fs::write(&path, &text).unwrap();
    std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o640)).unwrap();
    std::os::unix::fs::symlink(&path, &link).unwrap();

    let mut editor = Editor::open(&link).unwrap();
    assert!(Editor::open(&path).err().unwrap().contains("another command"));
    editor.add_member("m3", &"10.0.0.3".parse().unwrap(), false).unwrap();
    editor.add_member("o1", &"10.0.0.4".parse().unwrap(), true).unwrap();
    editor.remove_member("m2").unwrap();
    let secrets = Secrets { root_password: "new".into(), ..editor.file().secrets.clone() };
    editor.set_secrets(&secrets).unwrap();
    editor.save().unwrap();

    let file = ClusterFile::read(&link).unwrap();
    assert_eq!((file.names().as_str(), file.voters.len()), ("m1,m3,o1", 2));
    assert_eq!(file.secrets.root_password, "new");
    assert!(link.is_symlink() && std::fs::read_to_string(&path).unwrap().contains("# in the cellar"));
    assert_eq!(path.metadata().unwrap().permissions().mode() & 0o777, 0o640);
}

proptest! {
    #[test]
    fn damage_is_refused_without_showing_a_secret_or_changes_no_secret(at in 0.0..1.0, byte in 0..128u8, is_cut: bool) {
        let original = ClusterFile::parse(FORMAT_1).unwrap().secrets;
        let mut bytes = FORMAT_1.as_bytes().to_vec();
        let at = (at * bytes.len() as f64) as usize;
        if is_cut { bytes.truncate(at) } else { bytes[at] = byte }

        match ClusterFile::parse(str::from_utf8(&bytes).unwrap()) {
            Ok(file) => prop_assert_eq!(file.secrets.checksum(), original.checksum()),
            Err(message) => {
                let secret = [&original.root_password, &original.backup_keys.concat(), &original.ca.texts().key[28..]].concat();
                let mut pieces = secret.as_bytes().chunks_exact(12).map(|piece| str::from_utf8(piece).unwrap());
                prop_assert!(!pieces.any(|piece| message.contains(piece)), "{message}");
            }
        }
    }
}
