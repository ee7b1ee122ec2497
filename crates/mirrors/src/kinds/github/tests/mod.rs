mod carry;
mod preset;
