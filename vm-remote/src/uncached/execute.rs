//! The effects of an instruction on memory, registers and flags.

use netproto::msg::fs::memory::{Access, Update};

const CARRY: u64 = 1;
const PARITY: u64 = 1 << 2;
const AUXILIARY: u64 = 1 << 4;
const ZERO: u64 = 1 << 6;
const SIGN: u64 = 1 << 7;
const OVERFLOW: u64 = 1 << 11;
const STATUS: u64 = CARRY | PARITY | AUXILIARY | ZERO | SIGN | OVERFLOW;

/// The integer registers of an x86-64 thread.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Registers {
    /// In the order of their encoding: `rax`, `rcx`, `rdx`, `rbx`, `rsp`, `rbp`, `rsi`, `rdi`, and
    /// `r8` to `r15`.
    pub general: [u64; 16],
    /// `rip`.
    pub ip: u64,
    /// `rflags`.
    pub flags: u64,
}

/// A part of a general register.
#[derive(Clone, Copy, Debug)]
pub(super) struct Register {
    pub(super) number: u8,
    pub(super) len: u8,
    /// 8 for `ah`, `ch`, `dh` and `bh`, and otherwise 0.
    pub(super) shift: u8,
}

impl Register {
    pub(super) fn low(number: u8, len: u8) -> Self {
        Self { number, len, shift: 0 }
    }
}

impl Registers {
    pub(super) fn get(&self, Register { number, len, shift }: Register) -> u64 {
        self.general.get(usize::from(number)).map_or(0, |whole| (whole >> shift) & mask(len))
    }

    fn set(&mut self, Register { number, len, shift }: Register, value: u64) {
        if let Some(whole) = self.general.get_mut(usize::from(number)) {
            let kept = if len >= 4 { 0 } else { *whole & !(mask(len) << shift) };
            *whole = kept | ((value & mask(len)) << shift);
        }
    }

    /// Returns the result of an operation on `len` bytes, and sets the flags.
    fn compute(&mut self, operator: Operator, len: u8, left: u64, right: u64) -> u64 {
        let (left, right) = (left & mask(len), right & mask(len));
        let result = mask(len)
            & match operator {
                Operator::Add => left.wrapping_add(right),
                Operator::Sub | Operator::Compare => left.wrapping_sub(right),
                Operator::And | Operator::Test => left & right,
                Operator::Or => left | right,
                Operator::Xor => left ^ right,
            };
        let carries = left ^ right ^ result;
        let (carries, carries_out) = match operator {
            Operator::Add => (carries, result < left),
            Operator::Sub | Operator::Compare => (carries, left < right),
            _ => (0, false),
        };
        let flags = [
            (CARRY, carries_out),
            (PARITY, (result & 0xff).count_ones() % 2 == 0),
            (AUXILIARY, carries & 0x10 != 0),
            (ZERO, result == 0),
            (SIGN, result & sign_bit(len) != 0),
            (OVERFLOW, (carries & sign_bit(len) != 0) != carries_out),
        ];
        let set = flags.iter().filter(|(_, is_set)| *is_set);
        self.flags = set.fold(self.flags & !STATUS, |all, (flag, _)| all | flag);
        result
    }
}

fn mask(len: u8) -> u64 {
    u64::MAX >> (64 - 8 * len)
}

fn sign_bit(len: u8) -> u64 {
    1 << (8 * len - 1)
}

pub(super) fn sign_extend(value: u64, len: u8) -> u64 {
    (value ^ sign_bit(len)).wrapping_sub(sign_bit(len))
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Operator {
    Add,
    Sub,
    And,
    Or,
    Xor,
    Compare,
    Test,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Operation {
    Load(Register),
    LoadSigned(Register),
    Store(u64),
    /// The memory is the left operand.
    OnMemory(Operator, u64),
    /// The memory is the right operand.
    OnRegister(Operator, Register),
    /// `inc` or `dec`, which leave the carry flag alone.
    Step(Operator),
    Exchange(Register),
    ExchangeAdd(Register),
    CompareExchange(Register),
}

/// An integer instruction that has one operand in memory.
#[derive(Clone, Copy, Debug)]
pub struct Instruction {
    /// The address of that operand.
    pub address: u64,
    pub(super) operand_len: u8,
    pub(super) operation: Operation,
    pub(super) next_ip: u64,
}

impl Instruction {
    /// Its access, if [`Self::address`] maps this offset of a file. The access is atomic even
    /// without a `lock` prefix. `None` if the operand spans two words.
    #[must_use]
    pub fn access(&self, offset: u64, registers: &Registers) -> Option<Access> {
        let arithmetic = |operator, value: u64| match operator {
            Operator::Add => (Update::Add, value),
            Operator::Sub => (Update::Add, value.wrapping_neg()),
            Operator::And => (Update::And, value),
            Operator::Or => (Update::Or, value),
            Operator::Xor => (Update::Xor, value),
            Operator::Compare | Operator::Test => (Update::Load, 0),
        };
        let (update, operand) = match self.operation {
            Operation::Load(_) | Operation::LoadSigned(_) | Operation::OnRegister(..) => {
                (Update::Load, 0)
            }
            Operation::Store(value) => (Update::Swap, value),
            Operation::OnMemory(operator, value) => arithmetic(operator, value),
            Operation::Step(operator) => arithmetic(operator, 1),
            Operation::Exchange(register) => (Update::Swap, registers.get(register)),
            Operation::ExchangeAdd(register) => (Update::Add, registers.get(register)),
            Operation::CompareExchange(register) => {
                (Update::CompareSwap(registers.get(self.accumulator())), registers.get(register))
            }
        };
        Access::new(offset, self.operand_len, update, operand)
    }

    /// Completes the instruction, whose access has found the value `old`.
    pub fn complete(&self, old: u64, registers: &mut Registers) {
        let (len, old) = (self.operand_len, old & mask(self.operand_len));
        match self.operation {
            Operation::Load(to) | Operation::Exchange(to) => registers.set(to, old),
            Operation::LoadSigned(to) => registers.set(to, sign_extend(old, len)),
            Operation::Store(_) => {}
            Operation::OnMemory(operator, value) => {
                registers.compute(operator, len, old, value);
            }
            Operation::OnRegister(operator, to) => {
                let result = registers.compute(operator, len, registers.get(to), old);
                if operator != Operator::Compare {
                    registers.set(to, result);
                }
            }
            Operation::Step(operator) => {
                let carry = registers.flags & CARRY;
                registers.compute(operator, len, old, 1);
                registers.flags = (registers.flags & !CARRY) | carry;
            }
            Operation::ExchangeAdd(register) => {
                registers.compute(Operator::Add, len, old, registers.get(register));
                registers.set(register, old);
            }
            Operation::CompareExchange(_) => {
                let expected = registers.get(self.accumulator());
                if registers.compute(Operator::Compare, len, expected, old) != 0 {
                    registers.set(self.accumulator(), old);
                }
            }
        }
        registers.ip = self.next_ip;
    }

    fn accumulator(&self) -> Register {
        Register::low(0, self.operand_len)
    }
}
