//! Platforms, and the choice of a manifest for one.

use std::fmt;
use std::str::FromStr;

use serde::Deserialize;
use serde_json::{Value, json};
use skep_proto::digest::Digest;
use skep_proto::platform::{ImagePlatform, go_architecture};

use super::error::ImageError;

/// Operating system, architecture and variant, with Go's names (OCI image-spec, image index, "platform").
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub struct Platform {
    /// `linux`.
    #[serde(default)]
    pub os: String,
    /// `amd64`, `arm64`, `arm`.
    #[serde(default)]
    pub architecture: String,
    /// `v7`; empty if the architecture has no variants.
    #[serde(default)]
    pub variant: String,
}

/// What a single word may be (containerd, `platforms/database.go`).
const SYSTEMS: [&str; 10] =
    ["linux", "windows", "darwin", "macos", "freebsd", "netbsd", "openbsd", "solaris", "illumos", "aix"];
const ARCHITECTURES: [&str; 16] = [
    "386", "amd64", "arm", "arm64", "loong64", "mips", "mipsle", "mips64", "mips64le", "ppc64", "ppc64le", "riscv64",
    "s390", "s390x", "sparc64", "wasm",
];

/// Rank of images without a variant: behind all that match one of the machine's variants.
const NO_VARIANT: u32 = 1000;
/// Rank of 32-bit images on a 64-bit machine.
const OTHER_WIDTH: u32 = 1001;
/// Rank of images without a platform, which is optional (image-spec, image index).
const NO_PLATFORM: u32 = 2000;

/// The machine's highest variant of an architecture whose variant is usually omitted: the level of x86-64.
fn level(architecture: &str) -> u32 {
    match architecture {
        #[cfg(target_arch = "x86_64")]
        "amd64" => {
            let v2 = is_x86_feature_detected!("sse4.2") && is_x86_feature_detected!("popcnt");
            let v3 =
                is_x86_feature_detected!("avx2") && is_x86_feature_detected!("bmi2") && is_x86_feature_detected!("fma");
            let v4 = is_x86_feature_detected!("avx512f") && is_x86_feature_detected!("avx512bw");
            1 + u32::from(v2) + u32::from(v2 && v3) + u32::from(v2 && v3 && v4)
        }
        _ => 1,
    }
}

impl Platform {
    pub fn host() -> Self {
        let (architecture, variant) = normal(std::env::consts::ARCH, "");
        Self { os: "linux".into(), architecture, variant }
    }

    /// As an index has it (OCI image-spec, image index).
    pub fn to_json(&self) -> Value {
        let mut json = json!({"architecture": self.architecture, "os": self.os});
        if !self.variant.is_empty() {
            json["variant"] = self.variant.as_str().into();
        }
        json
    }

    /// Whether an image for `self` runs on `wanted`. One without a platform, which is optional, may.
    pub fn runs_on(&self, wanted: &Self) -> bool {
        self.os.is_empty() || self.rank(wanted).is_some()
    }

    /// How well an image for `self` runs on `wanted`: lower is better, `None` if it does not run.
    fn rank(&self, wanted: &Self) -> Option<u32> {
        let (architecture, variant) = normal(&self.architecture, &self.variant);
        if self.os != wanted.os {
            return None;
        }
        let version = |v: &str| v.strip_prefix('v').and_then(|v| v.parse::<u32>().ok());
        match (architecture.as_str(), wanted.architecture.as_str()) {
            ("386", "amd64") => return Some(OTHER_WIDTH),
            ("arm", "arm64") => return Some(OTHER_WIDTH + 8_u32.checked_sub(version(&variant)?)?),
            (own, other) if own != other => return None,
            _ => {}
        }
        match (version(&variant), version(&wanted.variant)) {
            // Machines run images for earlier versions, but not for later ones.
            (Some(made_for), Some(has)) => has.checked_sub(made_for),
            (None, None) => Some(0),
            // An entry without a variant comes after all matching ones.
            (None, Some(_)) => Some(NO_VARIANT),
            (Some(made_for), None) => (made_for <= level(&architecture)).then_some(made_for),
        }
    }
}

impl FromStr for Platform {
    type Err = ImageError;

    /// Parses `OS/ARCHITECTURE[/VARIANT]`, or a known system or architecture alone, as for `--platform`.
    fn from_str(text: &str) -> Result<Self, ImageError> {
        let parts: Vec<&str> = text.split('/').collect();
        let known =
            |part: &&str| !part.is_empty() && part.bytes().all(|b| b.is_ascii_alphanumeric() || b"._-".contains(&b));
        let invalid = |why: String| ImageError::Invalid(format!("{why}: use OS/ARCH or OS/ARCH/VARIANT"));
        if let Some(at) = parts.iter().position(|part| !known(part)) {
            let kind = if at == 0 { "OS component" } else { "component" };
            return Err(invalid(format!("{:?} is an invalid {kind} of {text:?}", parts[at])));
        }
        let host = Self::host();
        let word = text.to_ascii_lowercase();
        let (os, architecture, variant) = match parts.as_slice() {
            [_] if SYSTEMS.contains(&word.as_str()) => return Ok(Self { os: word, ..host }),
            [architecture] if ARCHITECTURES.contains(&normal(&word, "").0.as_str()) => ("linux", *architecture, ""),
            [_] => return Err(invalid(format!("{text:?}: unknown operating system or architecture"))),
            [os, architecture] => (*os, *architecture, ""),
            [os, architecture, variant] => (*os, *architecture, *variant),
            _ => return Err(invalid(format!("{text:?} is an invalid platform"))),
        };
        let (architecture, variant) = normal(&architecture.to_ascii_lowercase(), &variant.to_ascii_lowercase());
        Ok(Self { os: os.to_ascii_lowercase(), architecture, variant })
    }
}

impl fmt::Display for Platform {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.os, self.architecture)?;
        if self.variant.is_empty() { Ok(()) } else { write!(f, "/{}", self.variant) }
    }
}

impl From<Platform> for ImagePlatform {
    fn from(platform: Platform) -> Self {
        Self { architecture: platform.architecture, os: platform.os, variant: platform.variant }
    }
}

/// Normalizes names of architectures, with the implied variant if none is given (containerd, `platforms/database.go`).
fn normal(architecture: &str, variant: &str) -> (String, String) {
    let (architecture, variant) = match (go_architecture(architecture), variant) {
        ("amd64", "v1") => ("amd64", ""),
        ("arm64", "" | "8" | "v8") => ("arm64", "v8"),
        ("arm" | "armhf", "" | "7") => ("arm", "v7"),
        ("armel", _) => ("arm", "v6"),
        other => other,
    };
    (architecture.to_owned(), variant.to_owned())
}

/// Chooses the manifest of an index that runs best on `wanted`; the first one among equals.
pub fn choose<'a>(
    entries: impl IntoIterator<Item = (&'a Digest, Option<&'a Platform>)>,
    wanted: &Platform,
) -> Option<Digest> {
    let ranked = entries.into_iter().filter_map(|(digest, platform)| {
        Some((platform.map_or(Some(NO_PLATFORM), |platform| platform.rank(wanted))?, *digest))
    });
    // `min_by_key` returns the first of equals.
    ranked.min_by_key(|(rank, _)| *rank).map(|(_, digest)| digest)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pick(entries: &[&str], wanted: &str) -> Option<usize> {
        let entries: Vec<(Digest, Platform)> = entries
            .iter()
            .enumerate()
            .map(|(i, text)| {
                let mut parts = text.split('/').map(str::to_owned);
                let mut next = || parts.next().unwrap_or_default();
                (Digest::of(&[i as u8]), Platform { os: next(), architecture: next(), variant: next() })
            })
            .collect();
        let chosen = choose(entries.iter().map(|(d, p)| (d, Some(p))), &wanted.parse().unwrap())?;
        entries.iter().position(|(digest, _)| *digest == chosen)
    }

    #[test]
    fn the_manifest_for_the_platform_is_chosen_in_any_order() {
        let index = ["linux/arm64/v8", "windows/amd64", "unknown/unknown", "linux/amd64"];
        assert_eq!(pick(&index, "linux/amd64"), Some(3));
        assert_eq!(pick(&index, "arm64"), Some(0));
        assert_eq!(pick(&index, "linux/s390x"), None);
    }

    #[test]
    fn the_highest_variant_that_the_machine_runs_is_chosen() {
        let index = ["linux/arm/v5", "linux/arm/v6", "linux/arm/v7"];
        assert_eq!(pick(&index, "linux/arm/v6"), Some(1));
        assert_eq!(pick(&index, "linux/arm"), Some(2));
        assert_eq!(pick(&["linux/arm/v7"], "linux/arm/v6"), None);
        assert_eq!(pick(&["linux/amd64/v3", "linux/amd64"], "linux/amd64"), Some(1));
        assert_eq!(pick(&["linux/386", "linux/amd64"], "linux/amd64"), Some(1));
        assert_eq!(pick(&["linux/386"], "linux/amd64"), Some(0));
        assert_eq!(pick(&["linux/arm/v7", "linux/arm64"], "linux/arm64"), Some(1));
        assert_eq!(pick(&["linux/amd64", "linux/arm/v6", "linux/arm/v7"], "linux/arm64"), Some(2));
        assert_eq!(pick(&["linux/arm64"], "linux/arm/v7"), None);
        assert_eq!(pick(&["linux/amd64/v9"], "linux/amd64"), None);
    }

    #[test]
    fn platforms_are_parsed_and_normalized() {
        assert_eq!("linux/x86_64".parse::<Platform>().unwrap().to_string(), "linux/amd64");
        assert_eq!("linux/arm64".parse::<Platform>().unwrap().to_string(), "linux/arm64/v8");
        assert_eq!("LINUX".parse::<Platform>().unwrap(), Platform::host());
        let unknown = "foobar".parse::<Platform>().unwrap_err().to_string();
        assert!(unknown.starts_with("\"foobar\": unknown operating system or architecture"), "{unknown}");
        for text in ["", "linux/", "a/b/c/d", "linux/am d64"] {
            assert!(text.parse::<Platform>().is_err(), "{text:?}");
        }
    }
}
