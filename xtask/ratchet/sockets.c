/* Preloaded into the node by `cargo xtask ratchet`. Its sockets hold a whole body, so no count depends on the speed of a peer. */
#define _GNU_SOURCE
#include <sys/socket.h>
#include <sys/syscall.h>
#include <unistd.h>

/* The kernel doubles it. */
static const int BUFFER_BYTES = 4 << 20;

/* Only root may exceed net.core.wmem_max and rmem_max. */
static void enlarge(int socket, int forced, int limited) {
    if (setsockopt(socket, SOL_SOCKET, forced, &BUFFER_BYTES, sizeof BUFFER_BYTES) < 0)
        setsockopt(socket, SOL_SOCKET, limited, &BUFFER_BYTES, sizeof BUFFER_BYTES);
}

/* Accepted sockets inherit the size. */
int listen(int socket, int backlog) {
    enlarge(socket, SO_SNDBUFFORCE, SO_SNDBUF);
    return syscall(SYS_listen, socket, backlog);
}

int connect(int socket, __CONST_SOCKADDR_ARG address, socklen_t len) {
    enlarge(socket, SO_RCVBUFFORCE, SO_RCVBUF);
    return syscall(SYS_connect, socket, address, len);
}
