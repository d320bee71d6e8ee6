// Sends prepared requests to servers, and reports the replies and their latencies. player.py compiles and runs it.
//
//   player FILE http|redis CONNECTIONS PIPELINE GREETING SECONDS BEGIN PORT...
//
// FILE holds the number of requests, an Entry for each request and one that marks the end, and then the bytes of all
// requests. Every connection gets an equal part of the requests, starts at the fraction BEGIN (0 to 1) of that part, and
// wraps around. It sends PIPELINE requests at once, and the next ones when all of those are answered. The first fifth of
// SECONDS is a warm-up and is not counted. If SECONDS is 0, each request is sent once. The connections are spread over
// the ports.
//
// The output is a series of records, each a request number, a length and that many bytes. They are samples of the
// replies, except the last one, which has the number RESULT. It is JSON with the number of all replies, the seconds that
// were counted and, for each kind of request, the number of counted replies and their median and 99th percentile latency
// in ms.

#define _GNU_SOURCE
#include <arpa/inet.h>
#include <fcntl.h>
#include <netinet/tcp.h>
#include <stdarg.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/mman.h>
#include <sys/stat.h>
#include <time.h>
#include <unistd.h>

enum { KINDS = 8, STEPS = 64 * 64, ANSWER_MAX = 1 << 20, SILENCE_MS = 10000, SAMPLED = 251, CONNECTIONS_MAX = 1000 };
static const uint32_t RESULT = 0xffffffff;

typedef struct {
  uint32_t at;      // the offset of the request's bytes
  uint16_t kind;    // below KINDS; latencies are reported for each kind
  uint16_t is_part; // the operation ends with the next request, which is sent when this one is answered
} Entry;

typedef struct {
  int socket;
  uint32_t first, end, next; // its part of the requests, and the next one to send
  uint32_t open, sent;       // the number of requests in flight, and the first request of the last batch
  uint64_t begun_ns;
  char *answer;
  size_t bytes;
} Connection;

static const Entry *entries;
static const char *requests;
static int is_http;
static uint32_t pipeline;
static uint64_t counts[KINDS], steps[KINDS][STEPS], answered, failed;
static char failure[400];

static void fail(const char *format, ...) {
  va_list values;
  va_start(values, format);
  vfprintf(stderr, format, values);
  fputc('\n', stderr);
  exit(1);
}

static uint64_t now_ns(void) {
  struct timespec now;
  clock_gettime(CLOCK_MONOTONIC, &now);
  return now.tv_sec * 1000000000ull + now.tv_nsec;
}

// Returns the histogram bucket of a duration. Buckets keep seven binary digits, which is accurate to 1.6 %.
static unsigned step_of(uint64_t ns) {
  if (ns < 64) return ns;
  int digits = 57 - __builtin_clzll(ns);
  return (digits << 6) + (ns >> digits);
}

static double step_ms(unsigned step) {
  return step < 128 ? step / 1e6 : (double)((uint64_t)(64 + step % 64) << (step / 64 - 1)) / 1e6;
}

static double percentile_ms(int kind, double share) {
  uint64_t below = 0;
  for (unsigned step = 0; step < STEPS; step++)
    if ((below += steps[kind][step]) > share * counts[kind]) return step_ms(step);
  return 0;
}

// Returns the length of the first reply, or 0 if it is incomplete. Sets *is_good if the reply reports success.
static size_t http_answer(const char *text, size_t bytes, int *is_good) {
  const char *body = memmem(text, bytes, "\r\n\r\n", 4);
  if (body == NULL) return 0;
  *is_good = !memcmp(text + 9, "200", 3);
  for (const char *line = text; line < body; line = (char *)memchr(line, '\n', body + 4 - line) + 1)
    if (!strncasecmp(line, "content-length:", 15)) {
      size_t length = body + 4 - text + strtoul(line + 15, NULL, 10);
      return length <= bytes ? length : 0;
    }
  return memcmp(text + bytes - 7, "\r\n0\r\n\r\n", 7) ? 0 : bytes; // chunked; assumes that HTTP is not pipelined
}

static size_t redis_answer(const char *text, size_t bytes, int *is_good) {
  const char *at = text, *stop = text + bytes;
  *is_good = *text != '-' && memcmp(text, "$-1", 3);
  for (long items = 1; items > 0; items--) {
    const char *line = at < stop ? memchr(at, '\n', stop - at) : NULL;
    if (line == NULL) return 0;
    long count = strtol(at + 1, NULL, 10);
    if (*at == '$' && count >= 0) line += count + 2;
    if (*at == '*' && count > 0) items += count;
    at = line + 1;
  }
  return at <= stop ? (size_t)(at - text) : 0;
}

static void show(uint32_t number, const char *text, uint32_t bytes) {
  fwrite(&number, sizeof number, 1, stdout);
  fwrite(&bytes, sizeof bytes, 1, stdout);
  fwrite(text, bytes, 1, stdout);
}

static void send_batch(Connection *client) {
  if (client->next == client->end) client->next = client->first;
  client->sent = client->next;
  client->open = client->end - client->next < pipeline ? client->end - client->next : pipeline;
  client->next += client->open;
  size_t bytes = entries[client->next].at - entries[client->sent].at;
  if (client->sent == client->first || !entries[client->sent - 1].is_part) client->begun_ns = now_ns();
  if (send(client->socket, requests + entries[client->sent].at, bytes, MSG_NOSIGNAL) != (ssize_t)bytes)
    fail("a request could not be sent: %m");
}

static void receive(Connection *client, int is_counted) {
  ssize_t got = recv(client->socket, client->answer + client->bytes, ANSWER_MAX - client->bytes, 0);
  if (got <= 0) fail("the server has closed the connection, or answers with more than %d bytes", ANSWER_MAX);
  client->bytes += got;
  uint64_t took_ns = now_ns() - client->begun_ns;
  size_t done = 0, length;
  int is_good;
  while (client->open && done < client->bytes) {
    const char *answer = client->answer + done;
    length = (is_http ? http_answer : redis_answer)(answer, client->bytes - done, &is_good);
    if (length == 0) break;
    uint32_t number = client->next - client->open--;
    if (!is_good && !failed++)
      for (size_t at = 0; at < length && at < sizeof failure - 1; at++)
        failure[at] = answer[at] < ' ' || strchr("\"\\", answer[at]) ? ' ' : answer[at]; // for JSON
    if (is_good && answered++ % SAMPLED == 0) show(number, answer, length);
    if (is_counted && !entries[number].is_part) {
      counts[entries[number].kind]++;
      steps[entries[number].kind][step_of(took_ns)]++;
    }
    done += length;
  }
  memmove(client->answer, client->answer + done, client->bytes -= done);
}

static int connected(int port, const char *greeting) {
  struct sockaddr_in address = {.sin_family = AF_INET, .sin_port = htons(port), .sin_addr.s_addr = htonl(INADDR_LOOPBACK)};
  int made = socket(AF_INET, SOCK_STREAM, 0), yes = 1;
  if (connect(made, (struct sockaddr *)&address, sizeof address)) fail("port %d cannot be reached: %m", port);
  setsockopt(made, IPPROTO_TCP, TCP_NODELAY, &yes, sizeof yes);
  char answer[100];
  size_t bytes = strlen(greeting);
  if (bytes && (send(made, greeting, bytes, 0) < 0 || recv(made, answer, sizeof answer, 0) < 1 || *answer != '+'))
    fail("port %d refuses the greeting", port);
  return made;
}

static void open_requests(const char *path, uint32_t *count) {
  struct stat about;
  int file = open(path, O_RDONLY);
  if (file < 0 || fstat(file, &about)) fail("%s cannot be opened: %m", path);
  const char *bytes = mmap(NULL, about.st_size, PROT_READ, MAP_PRIVATE | MAP_POPULATE, file, 0);
  if (bytes == MAP_FAILED) fail("%s cannot be read: %m", path);
  memcpy(count, bytes, sizeof *count);
  entries = (const Entry *)(bytes + sizeof *count);
  requests = (const char *)(entries + *count + 1); // the last entry says where the bytes end
}

int main(int argc, char **argv) {
  static Connection clients[CONNECTIONS_MAX];
  if (argc < 9) fail("usage: player FILE http|redis CONNECTIONS PIPELINE GREETING SECONDS BEGIN PORT...");
  uint32_t count, connections = atoi(argv[3]);
  double seconds = atof(argv[6]), begin = atof(argv[7]);
  open_requests(argv[1], &count);
  is_http = !strcmp(argv[2], "http");
  pipeline = atoi(argv[4]);
  if (connections < 1 || connections > CONNECTIONS_MAX || pipeline < 1 || count < connections) fail("too few or too many");
  int poll = epoll_create1(0);
  for (uint32_t number = 0; number < connections; number++) {
    Connection *client = &clients[number];
    client->first = (uint64_t)count * number / connections;
    client->end = (uint64_t)count * (number + 1) / connections;
    client->next = client->first + begin * (client->end - client->first);
    client->answer = malloc(ANSWER_MAX);
    client->socket = connected(atoi(argv[8 + number % (argc - 8)]), argv[5]);
    struct epoll_event event = {.events = EPOLLIN, .data.ptr = client};
    epoll_ctl(poll, EPOLL_CTL_ADD, client->socket, &event);
  }
  int is_once = seconds == 0;
  uint64_t begun_ns = now_ns() + seconds * 2e8, end_ns = is_once ? UINT64_MAX : begun_ns + seconds * 8e8;
  for (uint32_t number = 0; number < connections; number++) send_batch(&clients[number]);
  for (uint32_t busy = connections; busy;) {
    struct epoll_event events[64];
    int ready = epoll_wait(poll, events, 64, SILENCE_MS);
    if (ready <= 0) fail("no answer within %d ms", SILENCE_MS);
    for (int number = 0; number < ready; number++) {
      Connection *client = events[number].data.ptr;
      uint64_t received_ns = now_ns();
      receive(client, received_ns >= begun_ns && received_ns < end_ns);
      if (client->open) continue;
      if (is_once ? client->next < client->end : received_ns < end_ns)
        send_batch(client);
      else
        busy--;
    }
  }
  double counted_s = ((is_once ? now_ns() : end_ns) - begun_ns) / 1e9;
  static char result[4096];
  int at = snprintf(result, sizeof result, "{\"all\": %lu, \"failed\": %lu, \"failure\": \"%s\", \"seconds\": %f, \"kinds\": {",
                    answered + failed, failed, failure, counted_s);
  for (int kind = 0, shown = 0; kind < KINDS; kind++)
    if (counts[kind])
      at += snprintf(result + at, sizeof result - at, "%s\"%d\": [%lu, %f, %f]", shown++ ? ", " : "", kind,
                     counts[kind], percentile_ms(kind, 0.5), percentile_ms(kind, 0.99));
  at += snprintf(result + at, sizeof result - at, "}}");
  show(RESULT, result, at);
  return 0;
}
