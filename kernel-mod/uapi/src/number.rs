//! Encodes ioctl numbers like Linux's `_IO` macros.

const WRITE: u32 = 1;
const READ: u32 = 2;
/// The type byte of all Holon ioctls.
const IOCTL_TYPE: u32 = b'H' as u32;
/// The size field has 14 bits.
const SIZE_MAX: usize = 1 << 14;

const fn number(direction: u32, nr: u8, size: usize) -> u32 {
    assert!(size < SIZE_MAX);
    direction << 30 | (size as u32) << 16 | IOCTL_TYPE << 8 | nr as u32
}

/// An ioctl without an argument.
pub const fn io(nr: u8) -> u32 {
    number(0, nr, 0)
}

/// An ioctl that passes a `T` to the kernel.
pub const fn iow<T>(nr: u8) -> u32 {
    number(WRITE, nr, size_of::<T>())
}

/// An ioctl that returns a `T`.
pub const fn ior<T>(nr: u8) -> u32 {
    number(READ, nr, size_of::<T>())
}

/// An ioctl that passes a `T` in both directions.
pub const fn iowr<T>(nr: u8) -> u32 {
    number(READ | WRITE, nr, size_of::<T>())
}

/// The argument size that an ioctl number encodes.
pub const fn size_of_number(number: u32) -> usize {
    (number >> 16) as usize & (SIZE_MAX - 1)
}
