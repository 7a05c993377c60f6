//! Checks the validation of keys and key files.

use super::*;
use std::fs::{self, Permissions};
use std::os::unix::fs::{symlink, PermissionsExt};

const KEY: &str = "yAnz5TF+lXXJte14tji3zlMNq+hd2rYUIgJBgB3fBmk=";

/// A private key for other tests.
pub(in crate::wireguard) fn private(bytes: [u8; 32]) -> PrivateKey {
    PrivateKey(bytes)
}

#[test]
fn keys_are_what_wg_prints() {
    assert!(KEY.parse::<PublicKey>().is_ok());
    let zero = format!("{}=", "A".repeat(43));
    let odd = KEY.replace("mk=", "ml=");
    let plus = KEY.replace('+', "-");
    let long = format!("{KEY}A");
    let bad = ["", "x", &KEY[1..], &long, &zero, &odd, &plus, &KEY[..43], "\u{e4}"];
    for text in bad {
        assert_eq!(text.parse::<PublicKey>(), Err(KeyError::Shape), "{text}");
    }
}

/// The pair is Alice's from section 6.1 of RFC 7748.
#[test]
fn the_public_key_is_derived_as_wireguard_does_it() {
    let secret = hex::decode("77076d0a7318a57d3c16c17251b26645df4c2f87ebc0992ab177fba51db92c2a");
    let public = private(secret.expect("hex").try_into().expect("32 bytes")).public();
    assert_eq!(
        hex::encode(public.bytes()),
        "8520f0098930a754748b7ddcb43ef75a0dbf3a0d26381af4eba4a98eaa9b4e6a"
    );
    assert_eq!(public.to_string().parse(), Ok(public));
}

#[test]
fn the_kernel_gets_the_bytes_that_it_stores() {
    let (raw, clamped) = (private([0xbf; 32]), private([0xbf; 32]).reveal());
    assert_eq!([clamped[0], clamped[1], clamped[31]], [0xb8, 0xbf, 0x7f]);
    assert_eq!(private(clamped).public(), raw.public());
}

#[test]
fn a_written_key_is_read_and_nobody_elses() {
    let dir = tempfile::tempdir().expect("created");
    let file = dir.path().join("wireguard.key");
    write(&file, KEY).expect("writes");
    assert_eq!(fs::metadata(&file).expect("there").mode() & 0o777, 0o600);
    assert_eq!(Ok(read(&file).ok().flatten().expect("a key").reveal()), decode(KEY));
    // Another one that is made at the same time does not replace it.
    let other = format!("B{}", &KEY[1..]);
    write(&file, &other).expect("finds one");
    assert_eq!(Ok(read(&file).ok().flatten().expect("a key").reveal()), decode(KEY));
    assert_eq!(fs::read_dir(dir.path()).expect("a folder").count(), 1, "no leftovers");
}

#[test]
fn what_cannot_be_trusted_is_refused() {
    let dir = tempfile::tempdir().expect("created");
    let file = dir.path().join("wireguard.key");
    let why = |path: &Path| read(path).err();
    assert!(matches!(read(&file), Ok(None)));
    for (text, is_good) in [(KEY, true), ("x\n", false), ("", false), (&KEY.repeat(20), false)] {
        fs::write(&file, text).expect("writes");
        fs::set_permissions(&file, Permissions::from_mode(0o600)).expect("chmod");
        let expected = (!is_good).then_some(KeyError::Shape);
        assert_eq!(why(&file), expected, "{text}");
    }
    fs::write(&file, [0xff; 44]).expect("writes");
    assert_eq!(why(&file), Some(KeyError::Shape));
    fs::write(&file, KEY).expect("writes");
    fs::set_permissions(&file, Permissions::from_mode(0o640)).expect("chmod");
    assert_eq!(why(&file), Some(KeyError::Open(0o640)));
    let link = dir.path().join("link");
    symlink(&file, &link).expect("links");
    assert_eq!(why(&link), Some(KeyError::NoFile));
    assert_eq!(why(dir.path()), Some(KeyError::NoFile));
}
