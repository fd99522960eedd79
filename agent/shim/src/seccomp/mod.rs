//! Compiles seccomp profiles to BPF programs: here Docker's default one, in [`custom`] those of clients.
//!
//! ```text
//! native program?  --> native numbers of the allowed calls  --> allowed, or EPERM
//! 32-bit program?  --> 32-bit numbers of the allowed calls  --> allowed, or EPERM
//! ```
//! Calls newer than the profile return ENOSYS, as on an older kernel, so that C libraries fall back to older calls;
//! EPERM would make them fail. clone3(2) does the same, because a filter cannot read its flags.
//!
//! No existing crate compiles one program for two ABIs. The numbers come from the crate `syscalls`.

pub mod custom;
mod document;
mod profile;

use libc::sock_filter;

pub use self::document::document;

/// AUDIT_ARCH_* of linux/audit.h, and the ABI's calls by number and name.
type Abi = (u32, Vec<(u32, &'static str)>);

macro_rules! abi {
    ($arch:expr, $calls:ty) => {
        ($arch, <$calls>::iter().map(|call| (call.id().unsigned_abs(), kernel_name(call.name()))).collect())
    };
}

/// The name that the kernel and profiles have for a call of the crate `syscalls`.
fn kernel_name(name: &'static str) -> &'static str {
    // Number 79 of arm64.
    if name == "fstatat" { "newfstatat" } else { name }
}

/// The ABIs of this architecture.
#[cfg(target_arch = "x86_64")]
fn abis() -> [Abi; 2] {
    [abi!(0xc000_003e, syscalls::x86_64::Sysno), abi!(0x4000_0003, syscalls::x86::Sysno)]
}
/// The ABIs of this architecture.
#[cfg(target_arch = "aarch64")]
fn abis() -> [Abi; 2] {
    abis_of_arm64()
}

#[cfg(any(target_arch = "aarch64", test))]
fn abis_of_arm64() -> [Abi; 2] {
    let mut arm: Abi = abi!(0x4000_0028, syscalls::arm::Sysno);
    arm.1.extend([(ARM_PRIVATE + 1, "breakpoint"), (ARM_PRIVATE + 2, "cacheflush"), (ARM_PRIVATE + 5, "set_tls")]);
    [abi!(0xc000_00b7, syscalls::aarch64::Sysno), arm]
}

/// Where the private calls of 32-bit ARM begin (`__ARM_NR_BASE`). They are not newer than the others.
const ARM_PRIVATE: u32 = 0xf_0000;

/// The program for a container with these capabilities.
pub fn program(capabilities: &[String]) -> Vec<sock_filter> {
    let mut program = vec![load(ARCH)];
    for (arch, calls) in abis() {
        let section = section(&calls, capabilities);
        let len = u32::try_from(section.len()).expect("a program has at most 4096 instructions");
        program.extend([jump(libc::BPF_JEQ, arch, 1, 0), statement(libc::BPF_JMP | libc::BPF_JA, len)]);
        program.extend(section);
    }
    program.push(answer(libc::SECCOMP_RET_KILL_PROCESS));
    program
}

const ALLOW: u32 = libc::SECCOMP_RET_ALLOW;
const EPERM: u32 = libc::SECCOMP_RET_ERRNO | libc::EPERM.unsigned_abs();
const ENOSYS: u32 = libc::SECCOMP_RET_ERRNO | libc::ENOSYS.unsigned_abs();
/// Offsets in `struct seccomp_data`: the call, the ABI, and the lower half of the first argument.
const CALL: u32 = 0;
const ARCH: u32 = 4;
const ARGUMENT: u32 = 16;

/// Calls that are allowed because of a capability.
fn granted(capabilities: &[String]) -> impl Iterator<Item = &'static str> {
    let has = |capability: &str| capabilities.iter().any(|have| have == capability);
    profile::BY_CAPABILITY
        .iter()
        .filter(move |(capability, _)| has(capability))
        .flat_map(|(_, calls)| calls.iter().copied())
}

fn may_make_namespaces(capabilities: &[String]) -> bool {
    capabilities.iter().any(|capability| capability == "CAP_SYS_ADMIN")
}

/// The part of the program for one ABI.
fn section(calls: &[(u32, &str)], capabilities: &[String]) -> Vec<sock_filter> {
    let granted: Vec<&str> = granted(capabilities).collect();
    let number = |wanted: &str| calls.iter().find(|(_, name)| *name == wanted).map(|(number, _)| *number);
    let mut section = vec![load(CALL)];
    if !may_make_namespaces(capabilities) {
        section.extend(number("clone3").into_iter().flat_map(|clone3| when(clone3, vec![answer(ENOSYS)])));
        let new_namespaces =
            vec![load(ARGUMENT), jump(libc::BPF_JSET, profile::CLONE_NAMESPACES, 0, 1), answer(EPERM), answer(ALLOW)];
        section.extend(number("clone").into_iter().flat_map(|clone| when(clone, new_namespaces.clone())));
    }
    for (name, values) in [("socket", profile::FAMILIES), ("personality", profile::PERSONALITIES)] {
        let body: Vec<_> = [load(ARGUMENT)].into_iter().chain(within(values)).collect();
        section.extend(number(name).into_iter().flat_map(|number| when(number, body.clone())));
    }
    let is_allowed = |name: &str| profile::ALLOWED.binary_search(&name).is_ok() || granted.contains(&name);
    let allowed = calls.iter().filter(|(_, name)| is_allowed(name)).map(|(number, _)| *number);
    let (private, mut allowed): (Vec<u32>, Vec<u32>) = allowed.partition(|number| *number >= ARM_PRIVATE);
    section.extend(private.into_iter().flat_map(|number| when(number, vec![answer(ALLOW)])));
    section.extend([jump(libc::BPF_JGT, profile::NEWEST, 0, 1), answer(ENOSYS)]);
    allowed.sort_unstable();
    section.extend(within(&ranges(&allowed)));
    section
}

/// Combines sorted numbers to ranges (inclusive).
fn ranges(numbers: &[u32]) -> Vec<(u32, u32)> {
    let mut ranges: Vec<(u32, u32)> = Vec::new();
    for number in numbers {
        match ranges.last_mut() {
            Some((_, last)) if *last + 1 >= *number => *last = *number,
            _ => ranges.push((*number, *number)),
        }
    }
    ranges
}

/// Allows the loaded value if it is in one of the ascending ranges; returns EPERM otherwise.
fn within(ranges: &[(u32, u32)]) -> Vec<sock_filter> {
    let one = |(first, last): &(u32, u32)| {
        [jump(libc::BPF_JGE, *first, 1, 0), answer(EPERM), jump(libc::BPF_JGT, *last, 1, 0), answer(ALLOW)]
    };
    ranges.iter().flat_map(one).chain([answer(EPERM)]).collect()
}

/// Runs `body`, which always returns, for one call; other calls skip it.
fn when(call: u32, body: Vec<sock_filter>) -> Vec<sock_filter> {
    let past = u8::try_from(body.len()).expect("the answers to one call are short");
    [jump(libc::BPF_JEQ, call, 0, past)].into_iter().chain(body).collect()
}

fn load(offset: u32) -> sock_filter {
    statement(libc::BPF_LD | libc::BPF_W | libc::BPF_ABS, offset)
}

fn answer(action: u32) -> sock_filter {
    statement(libc::BPF_RET | libc::BPF_K, action)
}

fn statement(code: u32, k: u32) -> sock_filter {
    instruction(code, k, 0, 0)
}

/// Compares the loaded value with `k`; skips `holds` instructions if the comparison holds, and `fails` instructions if
/// not.
fn jump(test: u32, k: u32, holds: u8, fails: u8) -> sock_filter {
    instruction(libc::BPF_JMP | test | libc::BPF_K, k, holds, fails)
}

fn instruction(code: u32, k: u32, jt: u8, jf: u8) -> sock_filter {
    sock_filter { code: u16::try_from(code).expect("codes have 16 bits"), jt, jf, k }
}

#[cfg(test)]
mod tests {
    use super::*;

    pub type Arguments = [u64; 6];

    /// Interprets the program like the kernel (linux/filter.h), as far as it is used here.
    pub fn run(program: &[sock_filter], arch: u32, call: u32, arguments: Arguments) -> u32 {
        let mut at = 0;
        let mut value = 0;
        loop {
            let step = program[at];
            let skip = |holds: bool| usize::from(if holds { step.jt } else { step.jf });
            at += 1;
            match u32::from(step.code) {
                c if c == libc::BPF_RET | libc::BPF_K => return step.k,
                c if c == libc::BPF_JMP | libc::BPF_JA => at += step.k as usize,
                c if c == libc::BPF_JMP | libc::BPF_JEQ | libc::BPF_K => at += skip(value == step.k),
                c if c == libc::BPF_JMP | libc::BPF_JGT | libc::BPF_K => at += skip(value > step.k),
                c if c == libc::BPF_JMP | libc::BPF_JGE | libc::BPF_K => at += skip(value >= step.k),
                c if c == libc::BPF_JMP | libc::BPF_JSET | libc::BPF_K => at += skip(value & step.k != 0),
                c if c == libc::BPF_ALU | libc::BPF_AND | libc::BPF_K => value &= step.k,
                c if c == libc::BPF_LD | libc::BPF_W | libc::BPF_ABS => {
                    value = match step.k {
                        CALL => call,
                        ARCH => arch,
                        offset @ ARGUMENT..64 => {
                            let argument = arguments[(offset - ARGUMENT) as usize / 8];
                            (if offset % 8 == 0 { argument & 0xffff_ffff } else { argument >> 32 }) as u32
                        }
                        other => panic!("offset {other}"),
                    }
                }
                other => panic!("code {other}"),
            }
        }
    }

    /// The result for a call by its name, for native and for 32-bit programs.
    fn asked(capabilities: &[&str], name: &str, argument: u32) -> [Option<u32>; 2] {
        let program = program(&capabilities.iter().map(|c| (*c).to_owned()).collect::<Vec<_>>());
        abis().map(|(arch, calls)| {
            let number = calls.iter().find(|(_, known)| *known == name)?.0;
            Some(run(&program, arch, number, [argument.into(), 0, 0, 0, 0, 0]))
        })
    }

    #[test]
    fn the_table_is_sorted_and_the_program_is_below_the_kernels_limit() {
        assert!(profile::ALLOWED.is_sorted());
        let all: Vec<String> = profile::BY_CAPABILITY.iter().map(|(c, _)| (*c).to_owned()).collect();
        for capabilities in [&[][..], &all] {
            assert!(program(capabilities).len() < 1024);
        }
    }

    #[test]
    fn only_calls_of_the_profile_are_allowed() {
        let program = program(&[]);
        let with_conditions = ["clone", "clone3", "socket", "personality"];
        for (arch, calls) in abis() {
            for (number, name) in calls.iter().filter(|(_, name)| !with_conditions.contains(name)) {
                let wanted = match profile::ALLOWED.binary_search(name) {
                    Ok(_) => ALLOW,
                    Err(_) if *number > profile::NEWEST => ENOSYS,
                    Err(_) => EPERM,
                };
                assert_eq!(run(&program, arch, *number, [0; 6]), wanted, "{name}");
            }
            assert_eq!(run(&program, arch, 10_000, [0; 6]), ENOSYS);
        }
        assert_eq!(run(&program, 1, 0, [0; 6]), libc::SECCOMP_RET_KILL_PROCESS);
    }

    #[test]
    fn capabilities_allow_their_calls() {
        for (name, capability) in [("mount", "CAP_SYS_ADMIN"), ("reboot", "CAP_SYS_BOOT"), ("bpf", "CAP_BPF")] {
            assert_eq!(asked(&[], name, 0), [Some(EPERM); 2]);
            assert_eq!(asked(&[capability], name, 0), [Some(ALLOW); 2]);
        }
    }

    #[test]
    fn namespaces_address_families_and_personalities_are_restricted() {
        let new_user = libc::CLONE_NEWUSER.unsigned_abs();
        assert_eq!(asked(&[], "clone", libc::SIGCHLD.unsigned_abs()), [Some(ALLOW); 2]);
        assert_eq!((asked(&[], "clone", new_user), asked(&[], "clone3", 0)), ([Some(EPERM); 2], [Some(ENOSYS); 2]));
        assert_eq!(asked(&["CAP_SYS_ADMIN"], "clone", new_user), [Some(ALLOW); 2]);
        for (family, answer) in [
            (libc::AF_INET6, ALLOW),
            (libc::AF_NETLINK, ALLOW),
            (libc::AF_ALG, EPERM),
            (libc::AF_VSOCK, EPERM),
            (1000, EPERM),
        ] {
            assert_eq!(asked(&[], "socket", family.unsigned_abs()), [Some(answer); 2], "{family}");
        }
        assert_eq!((asked(&[], "personality", 8), asked(&[], "personality", 9)), ([Some(ALLOW); 2], [Some(EPERM); 2]));
    }

    /// The numbers are those of asm-generic/unistd.h and arch/arm/include/uapi/asm/unistd.h.
    #[test]
    fn programs_of_arm64_and_of_arm_can_start() {
        let [(_, native), (_, arm)] = abis_of_arm64();
        let ask = |calls, number| run(&section(calls, &[]), 0, number, [0; 6]);
        assert_eq!(ask(&native, 79), ALLOW, "newfstatat");
        assert_eq!([270, 341, 0xf_0001, 0xf_0002, 0xf_0005].map(|number| ask(&arm, number)), [ALLOW; 5]);
        assert_eq!([ask(&arm, 0xf_0003), ask(&native, 0xf_0005)], [ENOSYS; 2]);
    }

    #[test]
    fn arm64_has_no_call_that_x86_64_allows_under_another_name() {
        let [(_, native), _] = abis_of_arm64();
        let (_, known): Abi = abi!(0, syscalls::x86_64::Sysno);
        let is_own = |name: &&str| !known.iter().any(|(_, other)| other == name) && !name.ends_with("64");
        let own: Vec<_> = native.iter().map(|(_, name)| *name).filter(is_own).collect();
        assert!(own.is_empty(), "{own:?}");
    }
}
