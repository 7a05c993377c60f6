//! Compares the emulation of instructions with the processor that runs the test.
#![cfg(target_arch = "x86_64")]

use std::{arch::asm, slice};

use vm_remote::uncached::{Instruction, Registers};

const STATUS_FLAGS: u64 = 0x8d5;
/// Undefined after a logical operation.
const AUXILIARY_FLAG: u64 = 0x10;

/// Executes an instruction, whose memory operand is based on `rdi`, and returns its code.
type Native = fn(&mut Registers, &mut u64) -> &'static [u8];

macro_rules! instructions {
    ($($text:literal)*) => {
        &[$(($text, |registers, word| {
            let (start, end): (*const u8, *const u8);
            // SAFETY: the instruction uses only these registers, the status flags and `word`. The
            // two labels enclose its code, which is readable.
            unsafe {
                asm!(
                    "push {flags}; popfq",
                    concat!("2: ", $text),
                    "3: pushfq; pop {flags}",
                    "lea 2b(%rip), {start}; lea 3b(%rip), {end}",
                    flags = inout(reg) registers.flags,
                    start = out(reg) start,
                    end = out(reg) end,
                    inout("rax") registers.general[0],
                    inout("rdx") registers.general[2],
                    inout("rsi") registers.general[6],
                    inout("r9") registers.general[9],
                    in("rdi") &raw mut *word,
                    options(att_syntax),
                );
                slice::from_raw_parts(start, end.addr() - start.addr())
            }
        })),*]
    };
}

const INSTRUCTIONS: &[(&str, Native)] = instructions! {
    "mov (%rdi), %rax"  "mov 4(%rdi), %esi"  "mov 1(%rdi), %r9w"  "mov 7(%rdi), %dh"
    "mov (%rdi), %sil"  "mov %r9, (%rdi)"  "mov %edx, 4(%rdi)"  "mov %ah, 3(%rdi)"
    "movq $-2, (%rdi)"  "movw $0x8001, 2(%rdi)"  "movb $0x80, (%rdi)"
    "movzbl (%rdi), %esi"  "movzwl (%rdi), %eax"  "movsbw (%rdi), %dx"  "movswl (%rdi), %eax"
    "movslq (%rdi), %r9"  "xchg %eax, (%rdi)"  "xchg %dl, 1(%rdi)"
    "lock cmpxchg %rdx, (%rdi)"  "lock cmpxchg %esi, (%rdi)"  "lock cmpxchg %dh, (%rdi)"
    "lock xadd %rax, (%rdi)"  "lock xadd %r9d, 4(%rdi)"  "lock xadd %dx, (%rdi)"
    "lock add %rax, (%rdi)"  "lock sub %edx, (%rdi)"  "lock subl $1, (%rdi)"  "addq $-128, (%rdi)"
    "addw $0x1234, (%rdi)"  "subb $0x80, (%rdi)"  "add (%rdi), %eax"  "sub (%rdi), %r9"
    "lock incl (%rdi)"  "decq (%rdi)"  "decb (%rdi)"
    "cmp %rax, (%rdi)"  "cmp (%rdi), %edx"  "cmpl $-1, (%rdi)"  "cmpq $0x7fffffff, (%rdi)"
    "and %eax, (%rdi)"  "orl $0x80000000, (%rdi)"  "xor %dl, (%rdi)"  "xor (%rdi), %si"
    "test %rax, (%rdi)"  "testb $0x81, (%rdi)"  "testl $0x17c, 4(%rdi)"
};

fn compare(text: &str, native: Native, mut registers: Registers, word: u64) {
    let case = format!("{text} with {word:#x} and {:#x}", registers.general[0]);
    let (mut expected, mut expected_word) = (registers.clone(), word);
    let code = native(&mut expected, &mut expected_word);
    expected.ip = code.len() as u64;

    let instruction = Instruction::decode(code, &registers).expect(text);
    let access = instruction.access(instruction.address, &registers).expect(text);
    instruction.complete(access.value_in(word), &mut registers);

    let is_logical = ["and", "or", "xor", "test"].iter().any(|name| text.starts_with(name));
    let defined = if is_logical { STATUS_FLAGS & !AUXILIARY_FLAG } else { STATUS_FLAGS };
    registers.flags &= defined;
    expected.flags &= defined;
    assert_eq!(
        (registers, access.apply(word).unwrap_or(word)),
        (expected, expected_word),
        "{case}"
    );
}

#[test]
fn instructions_have_the_effects_that_the_processor_gives_them() {
    let edges = [0, 4, 7, 8, 15, 16, 31, 32, 63].map(|bit| 1u64 << bit);
    let values = || edges.iter().flat_map(|edge| [edge - 1, *edge, edge.wrapping_neg()]);
    for (text, native) in INSTRUCTIONS {
        for (word, value) in values().flat_map(|word| values().map(move |value| (word, value))) {
            let mut general = [0; 16];
            (general[0], general[2]) = (value, !value);
            (general[6], general[9]) = (value.rotate_left(8), value.wrapping_neg());
            for flags in [0, STATUS_FLAGS] {
                compare(text, *native, Registers { general, ip: 0, flags }, word);
            }
        }
    }
}
