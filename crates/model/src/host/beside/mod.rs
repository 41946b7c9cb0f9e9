//! Blue-green on one host: the new release starts on a second port while the old one serves.

mod retirement;
mod sides;

pub use self::{
    retirement::{OtherSideRelease, Retirement},
    sides::{Side, Sides},
};
