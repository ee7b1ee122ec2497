mod indexes;
mod lock;
mod preset;
