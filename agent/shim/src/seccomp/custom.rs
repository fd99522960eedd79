//! Compiles a profile of the runtime-spec (config-linux.md, "Seccomp") to a BPF program.
//!
//! For each call the rule without arguments counts if there is one, as with libseccomp; otherwise the first rule whose
//! arguments match, or the default action. Calls that are newer than all in the profile return ENOSYS where the default
//! is an error, as with runc, so that C libraries fall back to older calls.

use std::collections::BTreeMap;

use libc::sock_filter;
use serde_json::Value;

use super::{ARCH, ARM_PRIVATE, CALL, ENOSYS, abis, answer, jump, load, statement, when};

/// Limit of the kernel (linux/bpf_common.h, `BPF_MAXINSNS`).
const MAX_LENGTH: usize = 4096;
/// Bit of calls of the x32 ABI, which has the architecture of x86-64.
const X32: u32 = 0x4000_0000;
/// Offset of the arguments in `struct seccomp_data`, eight bytes each.
const ARGUMENTS: u32 = 16;
/// libseccomp's names of [`abis`].
#[cfg(target_arch = "x86_64")]
const NAMES: [&str; 2] = ["SCMP_ARCH_X86_64", "SCMP_ARCH_X86"];
/// libseccomp's names of [`abis`].
#[cfg(target_arch = "aarch64")]
const NAMES: [&str; 2] = ["SCMP_ARCH_AARCH64", "SCMP_ARCH_ARM"];

/// The rules for one call.
#[derive(Default)]
struct Rules {
    always: Option<u32>,
    /// Programs that return an action if the arguments match, and continue behind themselves if not.
    conditional: Vec<sock_filter>,
}

/// # Errors
/// What is invalid in the profile, or that it is too long for the kernel.
pub fn program(profile: &str) -> Result<Vec<sock_filter>, String> {
    let profile: Value = serde_json::from_str(profile).map_err(|e| format!("reading the seccomp profile: {e}"))?;
    let default = action(&profile["defaultAction"], &profile["defaultErrnoRet"])?;
    let wanted = |name: &str| profile["architectures"].as_array().into_iter().flatten().any(|one| one == name);
    let mut program = vec![load(ARCH)];
    for (at, ((arch, calls), name)) in abis().iter().zip(NAMES).enumerate() {
        // The native ABI is always there: the container's own program uses it.
        if at > 0 && !wanted(name) {
            continue;
        }
        let section = section(calls, &profile, default)?;
        let length = u32::try_from(section.len()).unwrap_or(u32::MAX);
        program.extend([jump(libc::BPF_JEQ, *arch, 1, 0), statement(libc::BPF_JMP | libc::BPF_JA, length)]);
        program.extend(section);
    }
    program.push(answer(libc::SECCOMP_RET_KILL_PROCESS));
    if program.len() > MAX_LENGTH {
        let length = program.len();
        return Err(format!("the seccomp profile needs {length} instructions, and the kernel allows {MAX_LENGTH}"));
    }
    Ok(program)
}

fn section(calls: &[(u32, &'static str)], profile: &Value, default: u32) -> Result<Vec<sock_filter>, String> {
    let numbers: BTreeMap<&str, u32> = calls.iter().map(|(number, name)| (*name, *number)).collect();
    let mut rules: BTreeMap<u32, Rules> = BTreeMap::new();
    for rule in profile["syscalls"].as_array().into_iter().flatten() {
        let action = action(&rule["action"], &rule["errnoRet"])?;
        // Names of other architectures have no number here.
        let names = rule["names"].as_array().into_iter().flatten().filter_map(Value::as_str);
        for number in names.filter_map(|name| numbers.get(name)) {
            let known = rules.entry(*number).or_default();
            match rule["args"].as_array().map(Vec::as_slice).unwrap_or_default() {
                _ if action == default => {}
                [] => known.always = Some(action),
                args => known.conditional.extend(conditional(args, action)?),
            }
        }
    }
    let mut section = vec![load(CALL)];
    if cfg!(target_arch = "x86_64") {
        section.extend([jump(libc::BPF_JGE, X32, 0, 1), answer(ENOSYS)]);
    }
    for (number, rules) in rules.iter().filter(|(_, rules)| rules.always.is_none() && !rules.conditional.is_empty()) {
        let length = u32::try_from(rules.conditional.len() + 1).unwrap_or(u32::MAX);
        section.extend([jump(libc::BPF_JEQ, *number, 1, 0), statement(libc::BPF_JMP | libc::BPF_JA, length)]);
        section.extend(&rules.conditional);
        section.push(answer(default));
    }
    for (number, rules) in rules.split_off(&ARM_PRIVATE) {
        section.extend(when(number, vec![answer(rules.always.unwrap_or(default))]));
    }
    section.extend(ranges(&rules, default));
    Ok(section)
}

/// Returns the action of the loaded call, for calls without conditions.
fn ranges(rules: &BTreeMap<u32, Rules>, default: u32) -> Vec<sock_filter> {
    let newest = rules.last_key_value().map_or(0, |(number, _)| *number);
    let is_error = default & 0xffff_0000 == libc::SECCOMP_RET_ERRNO;
    let beyond = if is_error && !rules.is_empty() { ENOSYS } else { default };
    let of = |number: u32| rules.get(&number).and_then(|rules| rules.always).unwrap_or(default);
    let mut program = Vec::new();
    let mut current = of(0);
    for number in 1..=newest + 1 {
        let next = if number > newest { beyond } else { of(number) };
        if next != current {
            program.extend([jump(libc::BPF_JGE, number, 1, 0), answer(current)]);
            current = next;
        }
    }
    program.push(answer(current));
    program
}

/// Returns `action` if all arguments match. Conditions on the same argument are alternatives, as with runc.
fn conditional(args: &[Value], action: u32) -> Result<Vec<sock_filter>, String> {
    let is_repeated = |arg: &Value| args.iter().filter(|other| other["index"] == arg["index"]).count() > 1;
    let groups: Vec<&[Value]> = if args.iter().any(is_repeated) { args.chunks(1).collect() } else { vec![args] };
    let mut program = Vec::new();
    for group in groups {
        let mut tests = Vec::new();
        for arg in group {
            tests.extend(test(arg)?);
        }
        // Behind the last test is the action, and behind that the next rule.
        let end = tests.len() + 1;
        for (at, step) in tests.into_iter().enumerate() {
            let fails = u8::try_from(end - at - 1).expect("six tests have at most 42 instructions");
            program.push(step.resolve(fails));
        }
        program.push(answer(action));
    }
    Ok(program)
}

/// An instruction of a test.
enum Step {
    Plain(sock_filter),
    /// A comparison, and where its two outcomes lead.
    Compare(u32, u32, To, To),
}

#[derive(Clone, Copy)]
enum To {
    /// The next instruction.
    Next,
    /// Over this many instructions.
    Skip(u8),
    /// The next rule.
    Fail,
}

impl Step {
    fn resolve(self, fails: u8) -> sock_filter {
        let offset = |to| match to {
            To::Next => 0,
            To::Skip(count) => count,
            To::Fail => fails,
        };
        match self {
            Self::Plain(instruction) => instruction,
            Self::Compare(test, value, holds, else_) => jump(test, value, offset(holds), offset(else_)),
        }
    }
}

/// Compares an argument of 64 bits in two halves, the upper one first.
fn test(arg: &Value) -> Result<Vec<Step>, String> {
    use To::{Fail, Next, Skip};
    let wrong = || format!("invalid condition in the seccomp profile: {arg}");
    let index = arg["index"].as_u64().and_then(|index| u32::try_from(index).ok()).filter(|index| *index < 6);
    let index = index.ok_or_else(wrong)?;
    let value = arg["value"].as_u64().ok_or_else(wrong)?;
    let halves = |value: u64| ((value >> 32) as u32, (value & 0xffff_ffff) as u32);
    let (high, low) = halves(value);
    let equal = libc::BPF_JEQ;
    let greater = libc::BPF_JGT;
    let at_least = libc::BPF_JGE;
    let load_low = || Step::Plain(load(ARGUMENTS + 8 * index));
    let load_high = || Step::Plain(load(ARGUMENTS + 8 * index + 4));
    let compare = Step::Compare;
    // Where the upper halves decide, the two instructions for the lower ones are skipped.
    Ok(match arg["op"].as_str().unwrap_or_default() {
        "SCMP_CMP_EQ" => {
            vec![load_high(), compare(equal, high, Next, Fail), load_low(), compare(equal, low, Next, Fail)]
        }
        "SCMP_CMP_NE" => {
            vec![load_high(), compare(equal, high, Next, Skip(2)), load_low(), compare(equal, low, Fail, Next)]
        }
        "SCMP_CMP_MASKED_EQ" => {
            let (high_two, low_two) = halves(arg["valueTwo"].as_u64().unwrap_or(0));
            let mask = |mask| Step::Plain(statement(libc::BPF_ALU | libc::BPF_AND | libc::BPF_K, mask));
            vec![
                load_high(),
                mask(high),
                compare(equal, high_two, Next, Fail),
                load_low(),
                mask(low),
                compare(equal, low_two, Next, Fail),
            ]
        }
        op @ ("SCMP_CMP_GT" | "SCMP_CMP_GE") => {
            let last = if op == "SCMP_CMP_GT" { greater } else { at_least };
            vec![
                load_high(),
                compare(greater, high, Skip(3), Next),
                compare(equal, high, Next, Fail),
                load_low(),
                compare(last, low, Next, Fail),
            ]
        }
        op @ ("SCMP_CMP_LT" | "SCMP_CMP_LE") => {
            let last = if op == "SCMP_CMP_LT" { at_least } else { greater };
            vec![
                load_high(),
                compare(greater, high, Fail, Next),
                compare(equal, high, Next, Skip(2)),
                load_low(),
                compare(last, low, Fail, Next),
            ]
        }
        _ => return Err(wrong()),
    })
}

/// The kernel's number of an action (linux/seccomp.h).
fn action(name: &Value, errno: &Value) -> Result<u32, String> {
    let errno = errno.as_u64().and_then(|errno| u32::try_from(errno).ok()).unwrap_or(libc::EPERM.unsigned_abs());
    let errno = errno & libc::SECCOMP_RET_DATA;
    Ok(match name.as_str().unwrap_or_default() {
        "SCMP_ACT_ALLOW" => libc::SECCOMP_RET_ALLOW,
        "SCMP_ACT_LOG" => libc::SECCOMP_RET_LOG,
        "SCMP_ACT_ERRNO" => libc::SECCOMP_RET_ERRNO | errno,
        "SCMP_ACT_TRACE" => libc::SECCOMP_RET_TRACE | errno,
        "SCMP_ACT_TRAP" => libc::SECCOMP_RET_TRAP,
        "SCMP_ACT_KILL" | "SCMP_ACT_KILL_THREAD" => libc::SECCOMP_RET_KILL_THREAD,
        "SCMP_ACT_KILL_PROCESS" => libc::SECCOMP_RET_KILL_PROCESS,
        _ => return Err(format!("invalid action in the seccomp profile: {name}")),
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::super::tests::{Arguments, run};
    use super::*;

    const EPERM: u32 = libc::SECCOMP_RET_ERRNO | libc::EPERM.unsigned_abs();
    const ALLOW: u32 = libc::SECCOMP_RET_ALLOW;

    fn ask(profile: &Value, name: &str, arguments: Arguments) -> u32 {
        let (arch, calls) = &abis()[0];
        let number = calls.iter().find(|(_, known)| *known == name).unwrap().0;
        run(&program(&profile.to_string()).unwrap(), *arch, number, arguments)
    }

    #[test]
    fn calls_have_the_action_of_their_rule_or_the_default() {
        let profile = json!({"defaultAction": "SCMP_ACT_ERRNO", "architectures": [NAMES[0]], "syscalls": [
            {"names": ["read", "write", "statx", "of_another_machine"], "action": "SCMP_ACT_ALLOW"},
            {"names": ["ptrace"], "action": "SCMP_ACT_KILL_PROCESS"},
            {"names": ["mkdirat"], "action": "SCMP_ACT_ERRNO", "errnoRet": 38},
        ]});
        for (name, wanted) in [
            ("read", ALLOW),
            ("statx", ALLOW),
            ("ptrace", libc::SECCOMP_RET_KILL_PROCESS),
            ("mkdirat", ENOSYS),
            ("mount", EPERM),
            // Newer than all others.
            ("openat2", ENOSYS),
        ] {
            assert_eq!(ask(&profile, name, [0; 6]), wanted, "{name}");
        }
        let [(_, _), (other, _)] = abis();
        let program = program(&profile.to_string()).unwrap();
        assert_eq!(run(&program, other, 3, [0; 6]), libc::SECCOMP_RET_KILL_PROCESS);
    }

    #[test]
    fn a_list_of_forbidden_calls_allows_the_others() {
        let profile = json!({"defaultAction": "SCMP_ACT_ALLOW", "architectures": NAMES, "syscalls": [
            {"names": ["mkdirat"], "action": "SCMP_ACT_ERRNO"},
        ]});
        assert_eq!((ask(&profile, "mkdirat", [0; 6]), ask(&profile, "openat2", [0; 6])), (EPERM, ALLOW));
        for (arch, calls) in abis() {
            let number = calls.iter().find(|(_, known)| *known == "mkdirat").unwrap().0;
            assert_eq!(run(&program(&profile.to_string()).unwrap(), arch, number, [0; 6]), EPERM);
        }
    }

    #[test]
    fn arguments_are_compared_as_numbers_of_64_bits() {
        let big = (7 << 32) + 100;
        let cases = [big - (1 << 32) + 50, big - 1, big, big + 1, big + (1 << 32) - 50];
        for (op, compare) in [
            ("SCMP_CMP_EQ", (|a, b| a == b) as fn(u64, u64) -> bool),
            ("SCMP_CMP_NE", |a, b| a != b),
            ("SCMP_CMP_LT", |a, b| a < b),
            ("SCMP_CMP_LE", |a, b| a <= b),
            ("SCMP_CMP_GT", |a, b| a > b),
            ("SCMP_CMP_GE", |a, b| a >= b),
        ] {
            let args = json!([{"index": 0, "value": 5, "op": "SCMP_CMP_EQ"}, {"index": 2, "value": big, "op": op}]);
            let rule = json!({"names": ["ioctl"], "action": "SCMP_ACT_ALLOW", "args": args});
            let profile = json!({"defaultAction": "SCMP_ACT_ERRNO", "syscalls": [rule]});
            for value in cases {
                let wanted = if compare(value, big) { ALLOW } else { EPERM };
                assert_eq!(ask(&profile, "ioctl", [5, 0, value, 0, 0, 0]), wanted, "{value} {op} {big}");
                assert_eq!(ask(&profile, "ioctl", [6, 0, value, 0, 0, 0]), EPERM);
            }
        }
    }

    #[test]
    fn masks_alternatives_and_rules_without_arguments() {
        let rule = |args: Value| json!({"names": ["clone"], "action": "SCMP_ACT_ALLOW", "args": args});
        let masked = json!([{"index": 0, "value": 0x7e02_0000, "valueTwo": 0, "op": "SCMP_CMP_MASKED_EQ"}]);
        let profile = |rules: &[Value]| json!({"defaultAction": "SCMP_ACT_ERRNO", "syscalls": rules});
        let with = |first| [first, 0, 0, 0, 0, 0];
        assert_eq!(ask(&profile(&[rule(masked.clone())]), "clone", with(17)), ALLOW);
        assert_eq!(ask(&profile(&[rule(masked.clone())]), "clone", with(0x1000_0000)), EPERM);
        let either =
            json!([{"index": 0, "value": 1, "op": "SCMP_CMP_EQ"}, {"index": 0, "value": 2, "op": "SCMP_CMP_EQ"}]);
        assert_eq!([1, 2, 3].map(|n| ask(&profile(&[rule(either.clone())]), "clone", with(n))), [ALLOW, ALLOW, EPERM]);
        assert_eq!(ask(&profile(&[rule(masked), rule(Value::Null)]), "clone", with(0x1000_0000)), ALLOW);
    }
}
