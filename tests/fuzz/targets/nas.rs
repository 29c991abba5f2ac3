//! Fuzzes [`enfilade_nas::fuzz`].
#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    enfilade_nas::fuzz(input);
});
