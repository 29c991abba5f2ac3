//! Fuzzes [`enfilade_query::fuzz_expression`].
#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    enfilade_query::fuzz_expression(input);
});
