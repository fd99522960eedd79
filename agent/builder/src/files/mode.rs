//! `--chmod`: octal, or symbolic as in chmod(1).

use std::str::FromStr;

/// A change of permission bits.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ChangeMode {
    Exactly(u32),
    /// Applied in their order.
    Steps(Vec<Clause>),
}

/// One clause of a symbolic mode, such as `ug+rw`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Clause {
    /// The bits of the classes that it names.
    who: u32,
    operator: char,
    permissions: String,
}

/// Bits of each class of users, with those of set-id and sticky that belong to it.
const CLASSES: [(char, u32); 3] = [('u', 0o4700), ('g', 0o2070), ('o', 0o1007)];

impl FromStr for ChangeMode {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let wrong = || format!("invalid chmod parameter: '{text}'. it should be octal string and between 0 and 07777");
        if text.starts_with(|c: char| c.is_ascii_digit()) {
            let mode = u32::from_str_radix(text, 8).ok().filter(|mode| *mode <= 0o7777);
            return mode.map(Self::Exactly).ok_or_else(wrong);
        }
        let mut steps = Vec::new();
        for clause in text.split(',') {
            let operator = clause.find(['+', '-', '=']).ok_or_else(wrong)?;
            let mut who = 0;
            for c in clause[..operator].chars() {
                who |= match c {
                    'a' => 0o7777,
                    c => CLASSES.iter().find(|(class, _)| *class == c).ok_or_else(wrong)?.1,
                };
            }
            let who = if who == 0 { 0o7777 } else { who };
            let (sign, permissions) = clause[operator..].split_at(1);
            if !permissions.chars().all(|c| "rwxXst".contains(c)) {
                return Err(wrong());
            }
            let operator = match sign {
                "+" => '+',
                "-" => '-',
                _ => '=',
            };
            steps.push(Clause { who, operator, permissions: permissions.to_owned() });
        }
        Ok(Self::Steps(steps))
    }
}

impl ChangeMode {
    pub fn apply(&self, mode: u32, is_directory: bool) -> u32 {
        let Self::Steps(steps) = self else {
            let Self::Exactly(exact) = self else { return mode };
            return *exact;
        };
        steps.iter().fold(mode & 0o7777, |mode, Clause { who, operator, permissions }| {
            let bits = permissions.chars().fold(0, |bits, c| {
                bits | match c {
                    'r' => 0o444,
                    'w' => 0o222,
                    'x' => 0o111,
                    'X' if is_directory || mode & 0o111 != 0 => 0o111,
                    's' => 0o6000,
                    't' => 0o1000,
                    _ => 0,
                }
            }) & who;
            match operator {
                '+' => mode | bits,
                '-' => mode & !bits,
                _ => (mode & !(who & 0o777)) | bits,
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn modes_change_as_by_chmod() {
        let changed = |text: &str, mode, is_directory| text.parse::<ChangeMode>().unwrap().apply(mode, is_directory);
        assert_eq!(changed("755", 0o600, false), 0o755);
        assert_eq!(changed("4755", 0o600, false), 0o4755);
        assert_eq!(changed("u+x", 0o644, false), 0o744);
        assert_eq!(changed("go-rwx", 0o755, false), 0o700);
        assert_eq!(changed("a=rX", 0o640, false), 0o444);
        assert_eq!(changed("a=rX", 0o640, true), 0o555);
        assert_eq!(changed("u=rwX,go=rX", 0o600, true), 0o755);
        assert_eq!(changed("+x", 0o644, false), 0o755);
        for wrong in ["9", "77777", "u", "x+r", "u+q"] {
            assert!(wrong.parse::<ChangeMode>().unwrap_err().contains("invalid chmod parameter"), "{wrong}");
        }
    }
}
