//! Translates a seccomp profile of Docker's format to that of the runtime-spec (config-linux.md, "Seccomp"). Pure but
//! for the kernel's version.
//!
//! Docker's rules may apply to some capabilities, architectures and kernels only (moby/profiles, `seccomp/seccomp.go`).

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use skep_proto::model::engine::ContainerConfig;

/// Go's and libseccomp's names of this architecture.
#[cfg(target_arch = "x86_64")]
const NATIVE: ArchitectureNames = ArchitectureNames { go: "amd64", libseccomp: "SCMP_ARCH_X86_64" };
/// Go's and libseccomp's names of this architecture.
#[cfg(target_arch = "aarch64")]
const NATIVE: ArchitectureNames = ArchitectureNames { go: "arm64", libseccomp: "SCMP_ARCH_AARCH64" };

struct ArchitectureNames {
    go: &'static str,
    libseccomp: &'static str,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Profile {
    default_action: Action,
    default_errno_ret: Option<u32>,
    #[serde(default)]
    architectures: Option<Vec<String>>,
    #[serde(default)]
    arch_map: Option<Vec<Architecture>>,
    #[serde(default)]
    flags: Option<Vec<String>>,
    #[serde(default)]
    syscalls: Option<Vec<Rule>>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
#[allow(clippy::enum_variant_names, reason = "libseccomp's names")]
enum Action {
    ScmpActAllow,
    ScmpActErrno,
    ScmpActKill,
    ScmpActKillProcess,
    ScmpActKillThread,
    ScmpActLog,
    ScmpActTrace,
    ScmpActTrap,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Architecture {
    architecture: String,
    #[serde(default)]
    sub_architectures: Option<Vec<String>>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Rule {
    #[serde(default)]
    name: String,
    #[serde(default)]
    names: Option<Vec<String>>,
    action: Action,
    errno_ret: Option<u32>,
    #[serde(default)]
    args: Option<Vec<Argument>>,
    #[serde(default)]
    includes: Option<Filter>,
    #[serde(default)]
    excludes: Option<Filter>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Argument {
    index: Index,
    value: u64,
    #[serde(default)]
    value_two: u64,
    op: Operator,
}

/// A system call has six arguments.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
#[serde(try_from = "u8")]
struct Index(u8);

impl TryFrom<u8> for Index {
    type Error = String;

    fn try_from(index: u8) -> Result<Self, String> {
        if index < 6 { Ok(Self(index)) } else { Err(format!("a system call has no argument {index}")) }
    }
}

#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
#[allow(clippy::enum_variant_names, reason = "libseccomp's names")]
enum Operator {
    ScmpCmpNe,
    ScmpCmpLt,
    ScmpCmpLe,
    ScmpCmpEq,
    ScmpCmpGe,
    ScmpCmpGt,
    ScmpCmpMaskedEq,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Filter {
    caps: Option<Vec<String>>,
    arches: Option<Vec<String>>,
    min_kernel: Option<String>,
}

/// The client's profile for a container with these capabilities; `None` without one.
///
/// # Errors
/// Why the profile is invalid.
pub fn profile(config: &ContainerConfig, capabilities: &[String]) -> Result<Option<Value>, String> {
    let Some(text) = given(&config.isolation.security_options) else { return Ok(None) };
    let release = rustix::system::uname().release().to_string_lossy().into_owned();
    let kernel = version(&release).unwrap_or_default();
    translate(text, capabilities, kernel).map(Some).map_err(|error| format!("Decoding seccomp profile failed: {error}"))
}

/// Checks the profile of a new container.
///
/// # Errors
/// As [`profile`].
pub fn check(config: &ContainerConfig) -> Result<(), String> {
    profile(config, &[]).map(drop)
}

/// The last profile among the options, as the client sent it.
fn given(options: &[String]) -> Option<&str> {
    let mut last = None;
    for option in options {
        last = option.strip_prefix("seccomp=").or_else(|| option.strip_prefix("seccomp:")).or(last);
    }
    last.filter(|text| !["unconfined", "builtin"].contains(text))
}

fn translate(text: &str, capabilities: &[String], kernel: (u32, u32)) -> Result<Value, String> {
    let profile: Profile = serde_json::from_str(text).map_err(|error| error.to_string())?;
    let in_effect = ["SECCOMP_FILTER_FLAG_TSYNC", "SECCOMP_FILTER_FLAG_SPEC_ALLOW"];
    if let Some(flag) = profile.flags.iter().flatten().find(|flag| !in_effect.contains(&flag.as_str())) {
        return Err(format!("skep does not support the flag {flag}"));
    }
    let architectures = architectures(&profile)?;
    let mut rules = Vec::new();
    for rule in profile.syscalls.into_iter().flatten() {
        let names = match (rule.names.as_deref().unwrap_or_default(), rule.name.as_str()) {
            ([_, ..], name) if !name.is_empty() => {
                return Err(
                    "'name' and 'names' were specified in the seccomp profile, use either 'name' or 'names'".into()
                );
            }
            ([], name) if !name.is_empty() => vec![rule.name.clone()],
            (names, _) => names.to_vec(),
        };
        let excluded = rule.excludes.as_ref().map(|filter| excludes(filter, capabilities, kernel)).transpose()?;
        let included = rule.includes.as_ref().map(|filter| includes(filter, capabilities, kernel)).transpose()?;
        if excluded == Some(true) || included == Some(false) {
            continue;
        }
        rules.push(json!({"names": names, "action": rule.action, "errnoRet": rule.errno_ret, "args": rule.args}));
    }
    Ok(json!({
        "defaultAction": profile.default_action,
        "defaultErrnoRet": profile.default_errno_ret,
        "architectures": architectures,
        "syscalls": rules,
    }))
}

fn architectures(profile: &Profile) -> Result<Vec<String>, String> {
    match (&profile.architectures, &profile.arch_map) {
        (Some(list), Some(map)) if !list.is_empty() && !map.is_empty() => Err(
            "both 'architectures' and 'archMap' are specified in the seccomp profile, use either 'architectures' or \
                 'archMap'"
                .to_owned(),
        ),
        (Some(list), _) if !list.is_empty() => Ok(list.clone()),
        (_, map) => {
            let native = map.iter().flatten().find(|entry| entry.architecture == NATIVE.libseccomp);
            let others = native.and_then(|entry| entry.sub_architectures.clone()).unwrap_or_default();
            Ok([NATIVE.libseccomp.to_owned()].into_iter().chain(others).collect())
        }
    }
}

/// Whether one of the conditions holds.
fn excludes(filter: &Filter, capabilities: &[String], kernel: (u32, u32)) -> Result<bool, String> {
    let is_native = filter.arches.iter().flatten().any(|arch| arch == NATIVE.go);
    let has_one = filter.caps.iter().flatten().any(|cap| capabilities.contains(cap));
    Ok(is_native || has_one || is_newer(filter, kernel)?.unwrap_or(false))
}

/// Whether all conditions hold.
fn includes(filter: &Filter, capabilities: &[String], kernel: (u32, u32)) -> Result<bool, String> {
    let is_native = filter.arches.as_ref().is_none_or(|all| all.is_empty() || all.iter().any(|arch| arch == NATIVE.go));
    let has_all = filter.caps.iter().flatten().all(|cap| capabilities.contains(cap));
    Ok(is_native && has_all && is_newer(filter, kernel)?.unwrap_or(true))
}

fn is_newer(filter: &Filter, kernel: (u32, u32)) -> Result<Option<bool>, String> {
    let Some(text) = filter.min_kernel.as_deref().filter(|text| !text.is_empty()) else { return Ok(None) };
    let wanted = version(text).ok_or_else(|| format!("invalid kernel version: {text:?}, expected \"major.minor\""))?;
    Ok(Some(kernel >= wanted))
}

/// The first two numbers of a release like `6.1.0-13-amd64`.
fn version(release: &str) -> Option<(u32, u32)> {
    let mut numbers = release.split(|c: char| !c.is_ascii_digit());
    Some((numbers.next()?.parse().ok()?, numbers.next()?.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(profile: &Value, capabilities: &[&str], kernel: (u32, u32)) -> Vec<String> {
        let capabilities: Vec<String> = capabilities.iter().map(|name| (*name).to_owned()).collect();
        let translated = translate(&profile.to_string(), &capabilities, kernel).unwrap();
        let rules = translated["syscalls"].as_array().unwrap();
        rules
            .iter()
            .flat_map(|rule| rule["names"].as_array().unwrap())
            .map(|n| n.as_str().unwrap().to_owned())
            .collect()
    }

    #[test]
    fn rules_apply_to_capabilities_architectures_and_kernels() {
        let rule =
            |name: &str, key: &str, filter: Value| json!({"names": [name], "action": "SCMP_ACT_ALLOW", key: filter});
        let profile = json!({"defaultAction": "SCMP_ACT_ERRNO", "syscalls": [
            {"name": "read", "action": "SCMP_ACT_ALLOW"},
            rule("ptrace", "includes", json!({"minKernel": "4.8"})),
            rule("mount", "includes", json!({"caps": ["CAP_SYS_ADMIN"]})),
            rule("clone", "excludes", json!({"caps": ["CAP_SYS_ADMIN"], "arches": ["s390x"]})),
            rule("arm_fadvise64_64", "includes", json!({"arches": ["mips"]})),
        ]});
        assert_eq!(names(&profile, &[], (4, 7)), ["read", "clone"]);
        assert_eq!(names(&profile, &["CAP_SYS_ADMIN"], (5, 0)), ["read", "ptrace", "mount"]);
    }

    #[test]
    fn the_architectures_are_those_of_this_machine() {
        let of = |profile: Value| translate(&profile.to_string(), &[], (6, 1)).map(|p| p["architectures"].clone());
        let native = json!({"architecture": NATIVE.libseccomp, "subArchitectures": ["A", "B"]});
        let map = json!([{"architecture": "SCMP_ARCH_S390X"}, native]);
        let profile = json!({"defaultAction": "SCMP_ACT_ALLOW", "archMap": map});
        assert_eq!(of(profile.clone()).unwrap(), json!([NATIVE.libseccomp, "A", "B"]));
        assert_eq!(of(json!({"defaultAction": "SCMP_ACT_ALLOW"})).unwrap(), json!([NATIVE.libseccomp]));
        let mut both = profile;
        both["architectures"] = json!(["C"]);
        assert!(of(both).is_err());
    }

    #[test]
    fn invalid_profiles_are_refused() {
        for wrong in [
            "",
            "{}",
            r#"{"defaultAction": "SCMP_ACT_FLY"}"#,
            r#"{"defaultAction": "SCMP_ACT_ALLOW", "flags": ["SECCOMP_FILTER_FLAG_LOG"]}"#,
            r#"{"defaultAction": "SCMP_ACT_ALLOW", "syscalls": [{"name": "a", "names": ["b"], "action": "SCMP_ACT_LOG"}]}"#,
            r#"{"defaultAction": "SCMP_ACT_ALLOW", "syscalls": [{"name": "a", "action": "SCMP_ACT_LOG",
                "args": [{"index": 6, "value": 0, "op": "SCMP_CMP_EQ"}]}]}"#,
            r#"{"defaultAction": "SCMP_ACT_ALLOW", "syscalls": [{"name": "a", "action": "SCMP_ACT_LOG",
                "includes": {"minKernel": "new"}}]}"#,
        ] {
            assert!(translate(wrong, &[], (6, 1)).is_err(), "{wrong}");
        }
    }

    #[test]
    fn the_last_option_counts() {
        let given = |options: &[&str]| {
            let options: Vec<String> = options.iter().map(|option| (*option).to_owned()).collect();
            super::given(&options).map(str::to_owned)
        };
        assert_eq!(given(&["seccomp={}", "no-new-privileges"]).as_deref(), Some("{}"));
        assert_eq!(given(&["seccomp={}", "seccomp:unconfined"]), None);
        assert_eq!(given(&["label=disable"]), None);
    }
}
