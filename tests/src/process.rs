//! What a process has used, from proc(5).

use std::fs;

/// Processor time until now, in seconds; 0 of a process that has ended.
pub fn cpu(pid: u64) -> f64 {
    let text = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    // The name, in brackets, may have spaces. utime and stime are the 14th and 15th field.
    let fields = text.rsplit_once(')').map_or("", |(_, rest)| rest).split_whitespace();
    let ticks: f64 = fields.skip(11).take(2).filter_map(|field| field.parse::<f64>().ok()).sum();
    ticks / rustix::param::clock_ticks_per_second() as f64
}

/// Proportional set size in bytes; 0 of a process that has ended.
pub fn memory(pid: u64) -> u64 {
    let text = fs::read_to_string(format!("/proc/{pid}/smaps_rollup")).unwrap_or_default();
    let kib = text.lines().find_map(|line| line.strip_prefix("Pss:")?.split_whitespace().next()?.parse::<u64>().ok());
    kib.unwrap_or(0) * 1024
}

/// The process whose command line contains `text`; 0 if there is none.
pub fn find(text: &str) -> u64 {
    let pids = fs::read_dir("/proc").into_iter().flatten().flatten();
    let has_text = |pid: &u64| fs::read_to_string(format!("/proc/{pid}/cmdline")).is_ok_and(|line| line.contains(text));
    pids.filter_map(|entry| entry.file_name().to_str()?.parse().ok()).find(has_text).unwrap_or(0)
}
