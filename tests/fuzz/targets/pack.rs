//! Fuzzes [`enfilade_gateway::fuzz::pack`].
#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    enfilade_gateway::fuzz::pack(input);
});
