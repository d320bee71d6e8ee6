/* Carries IP packets between the tun devices of hosts, with a delay, a bandwidth and a loss rate. See wire.py. */
#define _GNU_SOURCE
#include <poll.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>
#include <unistd.h>

#define QUEUE_S 0.1 /* A router drops a packet that would have to wait longer. */
#define HOST_AT 19  /* The last byte of the destination address, which is the host's number plus one. */

struct packet { struct packet *next; double due_s; long size; char data[]; };
struct link { double delay_s, bytes_per_s, loss, free_s; struct packet *first, *last; };

static double now_s(void) {
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    return now.tv_sec + now.tv_nsec / 1e9;
}

static void enqueue(struct link *link, const char *data, long size) {
    double sent_s = now_s();
    if (drand48() < link->loss) return;
    if (link->bytes_per_s) {
        if (link->free_s > sent_s + QUEUE_S) return;
        sent_s = link->free_s = (link->free_s > sent_s ? link->free_s : sent_s) + size / link->bytes_per_s;
    }
    struct packet *packet = malloc(sizeof *packet + size);
    if (!packet) return;
    *packet = (struct packet){NULL, sent_s + link->delay_s, size};
    memcpy(packet->data, data, size);
    link->last = *(link->first ? &link->last->next : &link->first) = packet;
}

/* Delivers the packets that are due, and returns the time until the next one is, or `wait_s` if that is less. */
static double deliver(struct link *link, int tun, double wait_s) {
    for (struct packet *packet; (packet = link->first); free(packet)) {
        double left_s = packet->due_s - now_s();
        if (left_s > 0) return left_s < wait_s ? left_s : wait_s;
        (void)!write(tun, packet->data, packet->size);
        link->first = packet->next;
    }
    return wait_s;
}

/* Runs until *stop is set. The link from host a to host b is links[a * hosts + b]. */
void carry(int hosts, const int *tuns, struct link *links, volatile int *stop) {
    struct pollfd polled[hosts];
    char data[65536];
    for (int host = 0; host < hosts; host++) polled[host] = (struct pollfd){tuns[host], POLLIN, 0};
    while (!*stop) {
        double wait_s = 0.1;
        for (int link = 0; link < hosts * hosts; link++) wait_s = deliver(&links[link], tuns[link % hosts], wait_s);
        ppoll(polled, hosts, &(struct timespec){0, wait_s * 1e9}, NULL);
        for (int host = 0; host < hosts; host++)
            for (long size, left = 64; polled[host].revents && left-- && (size = read(tuns[host], data, sizeof data)) > HOST_AT;)
                if (data[0] >> 4 == 4 && data[HOST_AT] >= 1 && data[HOST_AT] <= hosts)
                    enqueue(&links[host * hosts + data[HOST_AT] - 1], data, size);
    }
}
