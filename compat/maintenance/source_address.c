/* Makes the connections of a process come from the address in SOURCE_ADDRESS, as if it ran on that
 * host, so that a firewall on the loopback device can tell them apart. For LD_PRELOAD. */
#define _GNU_SOURCE
#include <arpa/inet.h>
#include <stdlib.h>
#include <sys/syscall.h>
#include <unistd.h>

int connect(int socket, const struct sockaddr *to, socklen_t size) {
    struct sockaddr_in from = {.sin_family = AF_INET};
    if (to->sa_family == AF_INET && inet_aton(getenv("SOURCE_ADDRESS"), &from.sin_addr)) {
        bind(socket, (struct sockaddr *)&from, sizeof from);
    }
    return syscall(SYS_connect, socket, to, size);
}
