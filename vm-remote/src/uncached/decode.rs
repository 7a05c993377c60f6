//! Decodes the x86-64 instructions that compilers emit for loads, stores and atomic operations.

use super::execute::{sign_extend, Instruction, Operation, Operator, Register, Registers};

const LOCK: u8 = 0xf0;
const OPERAND_SIZE: u8 = 0x66;
const TWO_BYTE_OPCODE: u8 = 0x0f;
const REX_B: u8 = 1;
const REX_X: u8 = 2;
const REX_R: u8 = 4;
const REX_W: u8 = 8;

impl Instruction {
    /// Decodes the instruction at the start of `code`, which a thread with these registers is about
    /// to execute. `None` if it is incomplete or not supported.
    #[must_use]
    pub fn decode(code: &[u8], registers: &Registers) -> Option<Self> {
        let mut decoder = Decoder { rest: code, registers, rex: 0, full_len: 4, modrm: 0 };
        let first = decoder.prefixes()?;
        let second = if first == TWO_BYTE_OPCODE { Some(decoder.byte()?) } else { None };
        decoder.modrm = decoder.byte()?;
        let address = decoder.address()?;
        let (operand_len, operation) = match second {
            None => decoder.one_byte_opcode(first)?,
            Some(opcode) => decoder.two_byte_opcode(opcode)?,
        };
        let next_ip = registers.ip.wrapping_add((code.len() - decoder.rest.len()).try_into().ok()?);
        let is_ip_relative = decoder.modrm & 0xc7 == 0x05;
        let address = address.wrapping_add(if is_ip_relative { next_ip } else { 0 });
        Some(Self { address, operand_len, operation, next_ip })
    }
}

struct Decoder<'a> {
    rest: &'a [u8],
    registers: &'a Registers,
    /// The REX prefix, or 0.
    rex: u8,
    /// The length of an operand that is not a byte.
    full_len: u8,
    modrm: u8,
}

impl Decoder<'_> {
    fn byte(&mut self) -> Option<u8> {
        let (first, rest) = self.rest.split_first()?;
        self.rest = rest;
        Some(*first)
    }

    /// Takes a displacement, or the immediate for an operand of this length.
    fn signed(&mut self, len: u8) -> Option<u64> {
        let (len, mut value) = (len.min(4), 0);
        for index in 0..len {
            value |= u64::from(self.byte()?) << (8 * index);
        }
        Some(sign_extend(value, len))
    }

    /// Returns the byte after the supported prefixes. Any other prefix fails as an unknown opcode.
    fn prefixes(&mut self) -> Option<u8> {
        loop {
            match self.byte()? {
                LOCK => {}
                OPERAND_SIZE => self.full_len = 2,
                rex @ 0x40..=0x4f => {
                    self.rex = rex;
                    if rex & REX_W != 0 {
                        self.full_len = 8;
                    }
                    return self.byte();
                }
                other => return Some(other),
            }
        }
    }

    /// The number of a register, from the low three bits of `field` and a bit of the REX prefix.
    fn extended(&self, field: u8, rex_bit: u8) -> u8 {
        (field & 7) | if self.rex & rex_bit != 0 { 8 } else { 0 }
    }

    /// The address of the memory operand, without `rip` if it is relative to that.
    fn address(&mut self) -> Option<u64> {
        const HAS_SIB: u8 = 4;
        const NO_INDEX: u8 = 4;
        const NO_BASE: u8 = 5;
        let (mut base, mut scaled) = (self.modrm & 7, 0);
        if base == HAS_SIB {
            let sib = self.byte()?;
            let index = self.extended(sib >> 3, REX_X);
            if index != NO_INDEX {
                scaled = self.registers.get(Register::low(index, 8)) << (sib >> 6);
            }
            base = sib & 7;
        }
        let start = self.registers.get(Register::low(self.extended(base, REX_B), 8));
        let unscaled = match self.modrm >> 6 {
            0 if base == NO_BASE => self.signed(4)?,
            0 => start,
            1 => start.wrapping_add(self.signed(1)?),
            2 => start.wrapping_add(self.signed(4)?),
            _ => return None,
        };
        Some(unscaled.wrapping_add(scaled))
    }

    fn register(&self, len: u8) -> Register {
        match self.extended(self.modrm >> 3, REX_R) {
            number @ 4.. if len == 1 && self.rex == 0 => {
                Register { number: number - 4, len, shift: 8 }
            }
            number => Register::low(number, len),
        }
    }

    /// The lowest bit of most opcodes selects between a byte and a full operand.
    fn operand_len(&self, opcode: u8) -> u8 {
        match opcode & 1 {
            0 => 1,
            _ => self.full_len,
        }
    }

    fn one_byte_opcode(&mut self, opcode: u8) -> Option<(u8, Operation)> {
        let len = self.operand_len(opcode);
        let register = self.register(len);
        let value = self.registers.get(register);
        let operation = match (opcode, (self.modrm >> 3) & 7) {
            (..=0x3b, _) if opcode & 6 == 0 => Operation::OnMemory(operator(opcode >> 3)?, value),
            (..=0x3b, _) if opcode & 6 == 2 => {
                Operation::OnRegister(operator(opcode >> 3)?, register)
            }
            (0x63, _) if len == 8 => return Some((4, Operation::LoadSigned(register))),
            (0x80 | 0x81, number) => Operation::OnMemory(operator(number)?, self.signed(len)?),
            (0x83, number) => Operation::OnMemory(operator(number)?, self.signed(1)?),
            (0x84 | 0x85, _) => Operation::OnMemory(Operator::Test, value),
            (0x86 | 0x87, _) => Operation::Exchange(register),
            (0x88 | 0x89, _) => Operation::Store(value),
            (0x8a | 0x8b, _) => Operation::Load(register),
            (0xc6 | 0xc7, 0) => Operation::Store(self.signed(len)?),
            (0xf6 | 0xf7, 0) => Operation::OnMemory(Operator::Test, self.signed(len)?),
            (0xfe | 0xff, 0) => Operation::Step(Operator::Add),
            (0xfe | 0xff, 1) => Operation::Step(Operator::Sub),
            _ => return None,
        };
        Some((len, operation))
    }

    fn two_byte_opcode(&self, opcode: u8) -> Option<(u8, Operation)> {
        let (len, narrow_len) = (self.operand_len(opcode), 1 + (opcode & 1));
        Some(match opcode {
            0xb0 | 0xb1 => (len, Operation::CompareExchange(self.register(len))),
            0xb6 | 0xb7 => (narrow_len, Operation::Load(self.register(self.full_len))),
            0xbe | 0xbf => (narrow_len, Operation::LoadSigned(self.register(self.full_len))),
            0xc0 | 0xc1 => (len, Operation::ExchangeAdd(self.register(len))),
            _ => return None,
        })
    }
}

/// The arithmetic operation with this number. `adc` and `sbb` are not supported.
fn operator(number: u8) -> Option<Operator> {
    match number {
        0 => Some(Operator::Add),
        1 => Some(Operator::Or),
        4 => Some(Operator::And),
        5 => Some(Operator::Sub),
        6 => Some(Operator::Xor),
        7 => Some(Operator::Compare),
        _ => None,
    }
}
