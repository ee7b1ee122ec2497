vcl 4.1;
# Lifetimes are those of the origin.
backend default { .host = "127.0.0.1"; .port = "ORIGIN"; }
