//! Names in the cluster. They are shorter and plainer than those that Compose allows.

use skep_proto::digest::Digest;

/// Of a service or a network: that of a DNS label (RFC 1035, section 2.3.4).
const MAX_NAME: usize = 63;
/// Of a secret or config.
const MAX_FILE_NAME: usize = 64;
/// Of a name that is made here. That of a secret or config must leave room for a version.
const MAX_FITTED: usize = 58;
const HASH_DIGITS: usize = 8;

/// The name of a service or network. Characters that DNS does not allow become dashes.
pub fn of_dns(name: &str) -> String {
    let plain = name.chars().map(|c| if c.is_ascii_alphanumeric() || c == '_' { c } else { '-' });
    fitted(plain.collect(), name, MAX_NAME)
}

/// The name of a secret or config.
pub fn of_file(name: &str) -> String {
    if name.is_ascii() { fitted(name.to_owned(), name, MAX_FILE_NAME) } else { name.to_owned() }
}

/// A name that is too long, or does not end with a letter or digit, ends with a hash of the original.
fn fitted(mut plain: String, original: &str, limit: usize) -> String {
    if plain.is_empty() || (plain.len() <= limit && plain.ends_with(|c: char| c.is_ascii_alphanumeric())) {
        return plain;
    }
    plain.truncate(MAX_FITTED - HASH_DIGITS - 1);
    format!("{plain}-{}", &Digest::of(original.as_bytes()).hex()[..HASH_DIGITS])
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn every_key_has_a_valid_name_of_its_own(key in "[a-zA-Z0-9._-]{1,90}") {
            let [name, longer] = [format!("shop_{key}"), format!("shop_{key}x")].map(|name| of_dns(&name));
            prop_assert_eq!(crate::check::network_name(&name), None);
            prop_assert!(name.starts_with("shop_") && name != longer);
            let of_secret = of_file(&format!("shop_{key}"));
            prop_assert!(of_secret.len() <= MAX_FILE_NAME);
        }

        #[test]
        fn a_valid_name_stays(name in "[a-z][a-zA-Z0-9_-]{0,61}[a-z0-9]") {
            prop_assert_eq!((of_dns(&name), of_file(&name)), (name.clone(), name));
        }
    }
}
