#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| folkmoot_fuzz::agent_filter(data));
