//! The entry point for fuzzers.

use std::fs::{self, File};
use std::io::{self, Read};
use std::path::Path;

use super::{Decompressed, Extract, LimitedReader, Limits, TarStream, clean, extract, unpack_layer};

/// Small, so that each input takes little time and space.
const LIMITS: Limits = Limits { bytes: 4 << 20, entries: 200 };

/// Reads the bytes as a tar archive, compressed or not. No input may panic, or take unbounded time or memory.
///
/// With `scratch`, an empty directory, they are also unpacked into its folders `layer` and `archive`, as a layer and as a
/// client's archive. No input may change anything else.
pub fn exercise_tar(bytes: &[u8], scratch: Option<&Path>) {
    if let Ok(content) = Decompressed::new(bytes) {
        let mut archive = TarStream::new(LimitedReader::new(content, LIMITS.bytes));
        while let Ok(Some(entry)) = archive.next_entry() {
            let _ =
                (clean(&entry.path), clean(&entry.link), io::copy(&mut archive.by_ref().take(4096), &mut io::sink()));
        }
    }
    let Some(scratch) = scratch else { return };
    let [layer, archive] = ["layer", "archive"].map(|name| scratch.join(name));
    if fs::create_dir(&layer).is_ok() {
        let _ = unpack_layer(bytes, &layer, &LIMITS);
    }
    if let Ok(root) = fs::create_dir(&archive).and_then(|()| File::open(&archive)) {
        let _ = extract(bytes, root.into(), &Extract::default(), &LIMITS, &|| Ok(()));
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const BLOCK: usize = 512;

    fn entry() -> impl Strategy<Value = Vec<u8>> {
        let path = || {
            prop_oneof![
                "(a|b|\\.\\.|\\.wh\\.a|\\.wh\\.\\.wh\\.\\.opq|l|)(/(a|l|\\.\\.|outside|)){0,3}",
                Just("../outside".to_owned())
            ]
        };
        let content = prop_oneof![
            Just("19 path=../outside\n".to_owned()),
            Just("22 GNU.sparse.major=1\n22 GNU.sparse.minor=0\n".to_owned()),
            Just("28 size=9223372036854775807\n".to_owned()),
            "[0-9]{1,3}\n[0-9]{0,20}\n[0-9]{0,20}\n",
            "[a/.]{0,20}",
        ];
        (proptest::sample::select(&b"00122556xgLKS"[..]), path(), path(), content).prop_map(
            |(kind, path, link, content)| {
                let mut header = tar::Header::new_gnu();
                header.as_old_mut().name[..path.len()].copy_from_slice(path.as_bytes());
                header.as_old_mut().linkname[..link.len()].copy_from_slice(link.as_bytes());
                header.as_old_mut().linkflag = [kind];
                header.set_mode(0o755);
                header.set_uid(rustix::process::getuid().as_raw().into());
                header.set_gid(rustix::process::getgid().as_raw().into());
                let content = if b"1256".contains(&kind) { "" } else { &content };
                header.set_size(content.len() as u64);
                header.set_cksum();
                let mut bytes = [header.as_bytes(), content.as_bytes()].concat();
                bytes.resize(bytes.len().next_multiple_of(BLOCK), 0);
                bytes
            },
        )
    }

    proptest! {
        #![proptest_config(ProptestConfig {
            cases: 200,
            rng_seed: proptest::test_runner::RngSeed::Fixed(28),
            failure_persistence: None,
            ..ProptestConfig::default()
        })]

        #[test]
        fn arbitrary_bytes_never_panic(
            start in proptest::sample::select(vec![&b""[..], b"\x1f\x8b\x08", b"\x28\xb5\x2f\xfd", b"BZh9", b"\xfd7zXZ\0"]),
            rest in proptest::collection::vec(any::<u8>(), 0..1200),
        ) {
            exercise_tar(&[start, &rest].concat(), None);
        }

        #[test]
        fn damaged_archives_change_nothing_outside(
            mut entries in proptest::collection::vec(entry(), 1..7),
            damage in proptest::option::of((any::<prop::sample::Index>(), 0..BLOCK, any::<u8>())),
        ) {
            if let Some((entry, at, byte)) = damage {
                let block = &mut entry.get_mut(&mut entries)[..BLOCK];
                let mut header = tar::Header::from_byte_slice(block).clone();
                header.as_mut_bytes()[at] = byte;
                // With a right checksum, so that the field is read.
                header.set_cksum();
                block.copy_from_slice(header.as_bytes());
            }
            let scratch = tempfile::tempdir().unwrap();
            let outside = scratch.path().join("outside");
            fs::write(&outside, "kept").unwrap();
            exercise_tar(&[entries.concat(), vec![0; 2 * BLOCK]].concat(), Some(scratch.path()));
            prop_assert_eq!(fs::read_dir(scratch.path()).unwrap().count(), 3);
            prop_assert_eq!(fs::read_to_string(&outside).unwrap(), "kept");
            prop_assert_eq!(std::os::unix::fs::MetadataExt::nlink(&fs::metadata(&outside).unwrap()), 1);
        }
    }
}
