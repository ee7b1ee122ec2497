/* delay DEVICE MILLISECONDS BYTES_A_SECOND PORT COUNTER: a long link.
   It makes a TUN device, and returns each packet half a round trip later, so that the kernel's own TCP waits for its handshakes, grows its
   windows and recovers its losses. Each direction has the rate, and a queue of one round trip. The bytes that come from PORT and PORT + 1
   are added to the number in the file COUNTER. */
#define _GNU_SOURCE
#include <err.h>
#include <fcntl.h>
#include <linux/if_tun.h>
#include <linux/virtio_net.h>
#include <net/if.h>
#include <netinet/ip.h>
#include <netinet/tcp.h>
#include <poll.h>
#include <stdint.h>
#include <stdlib.h>
#include <string.h>
#include <sys/ioctl.h>
#include <sys/mman.h>
#include <sys/param.h>
#include <sys/resource.h>
#include <time.h>
#include <unistd.h>

#define MIN_QUEUE_SECONDS 0.02
#define MIN_SLEEP_SECONDS 200e-6

struct packet {
    struct packet *next;
    double due;
    ssize_t len;
    char bytes[];
};

struct direction {
    struct packet *first, *last;
    /* When it will have sent all that it has taken. */
    double free_at;
};

static struct direction upstream, downstream;
static double round_trip, rate;
static int device, first_port;
static int64_t *downstream_bytes;

static double now(void) {
    struct timespec time;
    clock_gettime(CLOCK_MONOTONIC, &time);
    return time.tv_sec + time.tv_nsec / 1e9;
}

static void enqueue(struct direction *direction, const char *bytes, ssize_t len) {
    double start = MAX(direction->free_at, now());
    if (start - now() > MAX(round_trip, MIN_QUEUE_SECONDS)) return;
    if (direction == &downstream) *downstream_bytes += len;
    direction->free_at = start + len / rate;
    struct packet *packet = malloc(sizeof *packet + len);
    if (!packet) err(1, "cannot queue a packet");
    *packet = (struct packet){NULL, direction->free_at + round_trip / 2, len};
    memcpy(packet->bytes, bytes, len);
    if (direction->first) direction->last->next = packet;
    else direction->first = packet;
    direction->last = packet;
}

static void receive_all(void) {
    static char buffer[128 << 10] __attribute__((aligned(4)));
    /* This aligns the IP header, which follows the ten bytes of the device. */
    char *bytes = buffer + 2;
    ssize_t len;
    while ((len = read(device, bytes, sizeof buffer - 2)) > 0) {
        struct iphdr *ip = (void *)(bytes + sizeof(struct virtio_net_hdr));
        if (ip->version != 4 || ip->protocol != IPPROTO_TCP) continue;
        int port = ntohs(((struct tcphdr *)((char *)ip + 4 * ip->ihl))->source);
        enqueue(port == first_port || port == first_port + 1 ? &downstream : &upstream, bytes, len);
    }
}

/* Returns the seconds until the next packet is due. */
static double deliver_due(struct direction *direction) {
    struct packet *packet;
    while ((packet = direction->first)) {
        double wait = packet->due - now();
        if (wait > 0) return wait;
        if (write(device, packet->bytes, packet->len) != packet->len) err(1, "cannot deliver a packet");
        direction->first = packet->next;
        free(packet);
    }
    return 0.5;
}

int main(int argc, char **argv) {
    if (argc != 6) errx(2, "usage: delay DEVICE MILLISECONDS BYTES_A_SECOND PORT COUNTER");
    round_trip = atof(argv[2]) / 1000;
    rate = atof(argv[3]);
    first_port = atoi(argv[4]);
    downstream_bytes = mmap(NULL, sizeof *downstream_bytes, PROT_READ | PROT_WRITE, MAP_SHARED, open(argv[5], O_RDWR), 0);
    if (downstream_bytes == MAP_FAILED) err(1, "cannot map %s", argv[5]);
    /* A link does not wait for a processor. */
    setpriority(PRIO_PROCESS, 0, -20);

    struct ifreq request = {.ifr_flags = IFF_TUN | IFF_NO_PI | IFF_VNET_HDR};
    strncpy(request.ifr_name, argv[1], IFNAMSIZ - 1);
    device = open("/dev/net/tun", O_RDWR | O_NONBLOCK);
    /* With offloads, segments stay together in packets of up to 64 KiB, which keeps this program cheap. */
    if (device < 0 || ioctl(device, TUNSETIFF, &request) || ioctl(device, TUNSETOFFLOAD, TUN_F_CSUM | TUN_F_TSO4))
        err(1, "cannot make a TUN device");
    if (write(STDOUT_FILENO, "ready\n", 6) != 6) err(1, "cannot report");

    for (;;) {
        receive_all();
        double up = deliver_due(&upstream), down = deliver_due(&downstream);
        struct timespec sleep = {0, MAX(MIN(MIN(up, down), 0.5), MIN_SLEEP_SECONDS) * 1e9};
        ppoll(&(struct pollfd){device, POLLIN, 0}, 1, &sleep, NULL);
    }
}
