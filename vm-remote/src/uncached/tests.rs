//! `tests/instructions.rs` compares the results of instructions with those of the processor.

use super::*;

fn decode(code: &[u8]) -> Option<Instruction> {
    let general = core::array::from_fn(|number| 0x100 << number);
    Instruction::decode(code, &Registers { general, ip: 0x7000, flags: 0 })
}

#[test]
fn computes_all_forms_of_addresses() {
    let cases: [(&str, &[u8], u64); 9] = [
        ("(%rdi)", &[0x8b, 0x07], 0x8000),
        ("-8(%rbp)", &[0x8b, 0x45, 0xf8], 0x1ff8),
        ("0x100(%r13)", &[0x41, 0x8b, 0x85, 0, 1, 0, 0], 0x20_0100),
        ("(%rsp)", &[0x8b, 0x04, 0x24], 0x1000),
        ("(%r12)", &[0x41, 0x8b, 0x04, 0x24], 0x10_0000),
        ("(%rax,%r12,2)", &[0x42, 0x8b, 0x04, 0x60], 0x20_0100),
        ("4(,%rcx,8)", &[0x8b, 0x04, 0xcd, 4, 0, 0, 0], 0x1004),
        ("1(%rbp,%rcx)", &[0x8b, 0x44, 0x0d, 1], 0x2201),
        ("0x10(%rip) before an immediate", &[0x83, 0x05, 0x10, 0, 0, 0, 1], 0x7017),
    ];
    for (name, code, address) in cases {
        assert_eq!(decode(code).map(|it| it.address), Some(address), "{name}");
        assert!(decode(code.split_last().expect("not empty").1).is_none(), "part of {name}");
    }
}

#[test]
fn rejects_other_instructions() {
    let cases: [(&str, &[u8]); 9] = [
        ("mov between registers", &[0x8b, 0xc7]),
        ("segment override", &[0x64, 0x8b, 0x07]),
        ("ignored segment override", &[0x2e, 0x8b, 0x07]),
        ("32-bit address", &[0x67, 0x8b, 0x07]),
        ("adc", &[0x11, 0x07]),
        ("rep movsb", &[0xf3, 0xa4]),
        ("movups", &[0x0f, 0x10, 0x07]),
        ("push", &[0xff, 0x37]),
        ("cmpxchg16b", &[0xf0, 0x48, 0x0f, 0xc7, 0x0f]),
    ];
    for (name, code) in cases {
        assert!(decode(&[code, &[0; 10]].concat()).is_none(), "{name}");
    }
}

/// After how many accesses of `wait_us`, each followed by `work_us`, the budget is spent.
fn accesses_until_spent(wait_us: u64, work_us: u64) -> Option<u64> {
    let mut budget = Budget::default();
    (1..100_000).find(|count| {
        let now_ns = count * (wait_us + work_us) * 1000;
        budget = budget.charged(now_ns - wait_us * 1000, now_ns, 1);
        budget.is_spent(now_ns, 1)
    })
}

#[test]
fn only_sustained_waiting_spends_the_budget() {
    assert_eq!(accesses_until_spent(200, 0), Some(2501));
    assert_eq!(accesses_until_spent(200, 400), Some(5000));
    assert_eq!(accesses_until_spent(200, 800), None);
    assert!(!Budget::default().charged(0, 3_000_000_000, 1).is_spent(3_000_000_000, 1));
}
