//! The programs that are sent to servers.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail, ensure};
use flate2::read::GzDecoder;
use ring::digest::{SHA256, digest};
use skep_proto::platform::go_architecture;

/// In the order of [`Programs`].
pub const NAMES: [&str; 2] = ["skep", "skep-shim"];
/// Limit on the size of one program.
const MAX_BYTES: u64 = 1 << 30;

pub struct Program {
    pub bytes: Vec<u8>,
    /// As sha256sum prints it.
    pub sum: String,
}

pub type Programs = [Program; 2];

/// Programs by Go's name for their architecture.
pub struct Sources(BTreeMap<&'static str, Programs>);

impl Sources {
    /// Reads archives; without any, the programs of this machine.
    pub fn read(archives: &[PathBuf]) -> anyhow::Result<Self> {
        let of_archive = |path: &PathBuf| unpack(path).with_context(|| format!("reading {}", path.display()));
        let found = if archives.is_empty() {
            vec![own().context("this machine's programs cannot be used: name an archive with --programs")?]
        } else {
            archives.iter().map(of_archive).collect::<Result<_, _>>()?
        };
        let mut sources = BTreeMap::new();
        for programs in found {
            let architecture = architecture(&programs[0].bytes)?;
            ensure!(sources.insert(architecture, programs).is_none(), "two archives are for {architecture}");
        }
        Ok(Self(sources))
    }

    /// `machine` is what `uname -m` prints.
    pub fn of(&self, machine: &str) -> anyhow::Result<&Programs> {
        let wanted = go_architecture(machine);
        self.0.get(wanted).with_context(|| format!("it needs programs for {wanted}: name an archive with --programs"))
    }
}

impl Program {
    fn read(from: impl Read) -> anyhow::Result<Self> {
        let mut bytes = Vec::new();
        ensure!((from.take(MAX_BYTES).read_to_end(&mut bytes)? as u64) < MAX_BYTES, "a program is too large");
        Ok(Self { sum: hex::encode(digest(&SHA256, &bytes)), bytes })
    }
}

fn own() -> anyhow::Result<Programs> {
    ensure!(cfg!(target_os = "linux"), "they are not for Linux");
    let this = std::env::current_exe()?;
    let read = |path: &Path| Program::read(File::open(path).with_context(|| format!("reading {}", path.display()))?);
    Ok([read(&this)?, read(&this.with_file_name(NAMES[1]))?])
}

fn unpack(path: &Path) -> anyhow::Result<Programs> {
    const ADVICE: &str = "it is no archive of a release of skep (.tar.gz)";
    let mut archive = tar::Archive::new(GzDecoder::new(File::open(path)?));
    let mut found = [None, None];
    for entry in archive.entries()? {
        let entry = entry.context(ADVICE)?;
        let path = entry.path()?.into_owned();
        if let Some(position) = NAMES.iter().position(|name| path.ends_with(Path::new("bin").join(name))) {
            found[position] = Some(Program::read(entry)?);
        }
    }
    let [Some(skep), Some(shim)] = found else { bail!(ADVICE) };
    Ok([skep, shim])
}

/// From `e_machine` (elf(5)).
fn architecture(program: &[u8]) -> anyhow::Result<&'static str> {
    let machine = if program.starts_with(b"\x7fELF") { program.get(18..20) } else { None };
    match machine {
        Some([62, 0]) => Ok("amd64"),
        Some([183, 0]) => Ok("arm64"),
        _ => bail!("the programs are neither for amd64 nor for arm64"),
    }
}

#[cfg(test)]
mod tests {
    use skep_proto::platform::host_architecture;

    use super::*;

    #[test]
    fn an_archive_has_both_programs_of_one_architecture() {
        let folder = tempfile::tempdir().unwrap();
        let bin = folder.path().join("skep-1/usr/bin");
        std::fs::create_dir_all(&bin).unwrap();
        let pack = |name: &str| {
            std::fs::copy("/bin/sh", bin.join(name)).unwrap();
            let mut tar = std::process::Command::new("tar");
            assert!(tar.args(["-czf", "a.tar.gz", "skep-1"]).current_dir(&folder).status().unwrap().success());
            Sources::read(&[folder.path().join("a.tar.gz")])
        };
        assert!(pack("skep").is_err());
        let sources = pack("skep-shim").unwrap();
        assert_eq!(sources.of(host_architecture()).unwrap()[1].bytes, std::fs::read("/bin/sh").unwrap());
        assert!(sources.of("s390x").is_err() && Sources::read(&["/bin/sh".into()]).is_err());
    }
}
