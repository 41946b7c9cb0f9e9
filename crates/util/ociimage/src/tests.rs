mod config;
mod layers;
mod layouts;
