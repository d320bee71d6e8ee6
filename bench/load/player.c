// Sends prepared requests to servers, and reports the replies and their latencies. player.py compiles and runs it.
//
//   player FILE http|grpc|redis|waitaof CONNECTIONS PIPELINE [~]RATE GREETING SECONDS BEGIN PORT...
//
// FILE holds the number of requests, an Entry for each request and one that marks the end, and then the bytes of all
// requests. Every connection gets an equal part of the requests, starts at the fraction BEGIN (0 to 1) of that part, and
// wraps around. It sends PIPELINE requests at once, and the next ones when all of those are answered. The first fifth of
// SECONDS is a warm-up and is not counted. If SECONDS is 0, each request is sent once. The connections are spread over
// the ports.
//
// If RATE is not 0, that many requests are due per second, on one connection after the other. Latency is then measured
// from the time at which a request was due, so it includes any wait for the connection's previous request.
//
// With ~RATE, requests are due at random times (a Poisson process), like those of many independent clients. Reads and
// writes each have half of the connections, so that a read never waits for a write's connection. Each of the two goes
// through the whole file in order, and sends every request on an idle connection to a random port.
//
// With waitaof, the protocol is that of Redis, and a pipeline that has writes ends with one WAITAOF for a majority of five
// servers. Its requests count as answered when that has succeeded. A WAIT precedes the WAITAOF, which otherwise often
// takes a second in Valkey 9.1: a replica that gets a write together with the request for its position answers before it
// has synced, and does not report again until its next heartbeat.
//
// For gRPC, a request consists of the HTTP/2 frames of one call, and this program fills in their stream id. Like etcd's
// own client, it opens one socket per port, multiplexes the CONNECTIONS on these, compresses repeated headers, and sends
// the calls that are ready together. Replies are not decoded, and the server's pings are not acknowledged: it would
// send a new one with nearly every reply, to estimate a window that these small requests do not need.
//
// The output is a series of records, each a request number, a length and that many bytes. They are samples of the
// replies, except the last one, which has the number RESULT. It is JSON with the number of all replies, the seconds that
// were counted and, for each kind of request, the number of counted replies and the 50th, 99th and 99.9th percentile of
// their latency in ms.

#define _GNU_SOURCE
#include <arpa/inet.h>
#include <fcntl.h>
#include <math.h>
#include <netinet/tcp.h>
#include <stdarg.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/mman.h>
#include <sys/stat.h>
#include <sys/timerfd.h>
#include <sys/uio.h>
#include <time.h>
#include <unistd.h>

enum { KINDS = 8, STEPS = 64 * 64, ANSWER_MAX = 1 << 20, SILENCE_MS = 120000, SAMPLED = 251, CONNECTIONS_MAX = 1024 };
// HTTP/2: the size of a frame's header, the types of frames, and a flag.
enum { FRAME_HEAD = 9, DATA = 0, HEADERS = 1, RST_STREAM = 3, GOAWAY = 7, END_STREAM = 1 };
// HPACK: the number of fields that grpc.py puts in a header block, the first index of the dynamic table, and the number
// of blocks that fit in that table.
enum { FIELDS = 6, DYNAMIC_INDEX = 62, BLOCKS_MAX = 8 };
static const uint32_t RESULT = 0xffffffff;
static char WAITAOF[] = "WAIT 2 0\r\nWAITAOF 1 2 0\r\n";

typedef struct {
  uint32_t at;      // the offset of the request's bytes
  uint16_t kind;    // below KINDS; latencies are reported for each kind
  uint8_t is_part;  // the operation ends with the next request, which is sent when this one is answered
  uint8_t is_write;
} Entry;

// A socket that carries the gRPC calls of several Connections.
typedef struct {
  int socket;
  uint32_t calls, block_count;
  const char *blocks[BLOCKS_MAX]; // the HEADERS frames whose fields are in the server's table, oldest first
  size_t in_bytes, out_bytes;
  char in[ANSWER_MAX], out[1 << 16];
} Channel;

typedef struct {
  int socket;
  Channel *channel;          // replaces the socket for gRPC
  uint32_t first, end, next; // its part of the requests, and the next one to send
  uint32_t open, sent;       // the number of requests in flight, and the first request of the last batch
  uint32_t stream;           // the stream id of its gRPC call, in network byte order
  int is_done;
  int has_waitaof;           // whether WAITAOF follows the requests in flight
  uint64_t begun_ns, due_ns; // when the requests in flight began, and when the next one is due if there is a RATE
  char *answer;
  size_t bytes;
} Connection;

// The schedule of the reads or the writes with ~RATE.
typedef struct {
  double interval_ns;  // the mean time between two requests
  uint64_t due_ns;     // when the next request is due
  uint32_t next, port; // where the search for that request begins, and the index of its port
} Arrivals;

static Arrivals arrivals[2]; // indexed by is_write
static const Entry *entries;
static const char *requests;
static size_t (*parse_answer)(const char *text, size_t bytes, int *is_good);
static Connection clients[CONNECTIONS_MAX];
static Channel *channels; // client N uses channel N % channel_count
static uint32_t connections, channel_count, pipeline, busy, uses_waitaof, is_random;
static uint64_t begun_ns;  // when the warm-up ends
static uint64_t end_ns;    // when the run ends, or UINT64_MAX if each request is sent once
static uint64_t period_ns; // the time between the requests of one connection, or 0 without a RATE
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
  *is_good = !memcmp(text + 9, "200", 3) || !memcmp(text + 9, "202", 3);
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

static size_t frame_bytes(const char *frame) {
  const unsigned char *head = (const unsigned char *)frame;
  return FRAME_HEAD + (head[0] << 16 | head[1] << 8 | head[2]);
}

// A call has succeeded if a message precedes its trailers. A call that fails has only trailers.
static size_t grpc_answer(const char *text, size_t bytes, int *is_good) {
  int has_message = 0;
  for (size_t at = 0; at + FRAME_HEAD <= bytes;) {
    char type = text[at + 3], flags = text[at + 4];
    if ((at += frame_bytes(text + at)) > bytes) break;
    has_message |= type == DATA;
    *is_good = has_message && type == HEADERS;
    if (type == RST_STREAM || (type == HEADERS && flags & END_STREAM)) return at;
  }
  return 0;
}

static void send_all(int socket, const char *text, size_t bytes) {
  if (send(socket, text, bytes, MSG_NOSIGNAL) != (ssize_t)bytes) fail("a request could not be sent: %m");
}

static void flush(Channel *channel) {
  if (channel->out_bytes) send_all(channel->socket, channel->out, channel->out_bytes);
  channel->out_bytes = 0;
}

// Copies a HEADERS frame to `out`. If the channel has sent the same frame before, indexes replace its fields.
static void compress_headers(Channel *channel, const char *frame, char *out) {
  size_t bytes = frame_bytes(frame);
  memcpy(out, frame, bytes);
  for (uint32_t block = 0; block < channel->block_count; block++)
    if (frame_bytes(channel->blocks[block]) == bytes && !memcmp(channel->blocks[block], frame, bytes)) {
      memcpy(out, (char[]){0, 0, FIELDS}, 3);
      for (int field = 0; field < FIELDS; field++)
        out[FRAME_HEAD + field] = 0x80 | (DYNAMIC_INDEX + (channel->block_count - block) * FIELDS - 1 - field);
      return;
    }
  if (channel->block_count == BLOCKS_MAX) fail("the calls have more than %d different methods", BLOCKS_MAX);
  channel->blocks[channel->block_count++] = frame;
}

// Buffers the frames of a gRPC call, on the next stream of the client's channel.
static void queue_call(Connection *client, const char *frames, size_t bytes) {
  Channel *channel = client->channel;
  if (bytes > sizeof channel->out) fail("a call has more than %zu bytes", sizeof channel->out);
  if (channel->out_bytes + bytes > sizeof channel->out) flush(channel);
  client->stream = htonl(2 * channel->calls++ + 1);
  for (const char *frame = frames; frame < frames + bytes; frame += frame_bytes(frame)) {
    char *out = channel->out + channel->out_bytes;
    if (frame[3] == HEADERS) compress_headers(channel, frame, out);
    else memcpy(out, frame, frame_bytes(frame));
    memcpy(out + 5, &client->stream, sizeof client->stream);
    channel->out_bytes += frame_bytes(out);
  }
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
  for (uint32_t number = client->sent; uses_waitaof && number < client->next; number++)
    if (entries[number].is_write) client->has_waitaof = 1;
  const char *text = requests + entries[client->sent].at;
  if (client->channel) queue_call(client, text, bytes);
  else if (!client->has_waitaof) send_all(client->socket, text, bytes);
  else if (writev(client->socket, (struct iovec[]){{(char *)text, bytes}, {WAITAOF, strlen(WAITAOF)}}, 2) !=
           (ssize_t)(bytes + strlen(WAITAOF)))
    fail("a request could not be sent: %m");
}

// Sends the next batch if the connection is idle and the batch is due, or notes that the connection is done.
static void advance(Connection *client, uint64_t at_ns) {
  if (client->open || client->is_done || is_random) return;
  uint64_t due_ns = period_ns ? client->due_ns : at_ns;
  if (end_ns == UINT64_MAX ? client->next == client->end : due_ns >= end_ns) {
    client->is_done = 1;
    busy--;
  } else if (due_ns <= at_ns) {
    send_batch(client);
    if (period_ns) client->begun_ns = due_ns;
    client->due_ns += period_ns;
  }
}

static void schedule_next(Arrivals *schedule, uint32_t ports) {
  schedule->due_ns += (uint64_t)(-log(1 - drand48()) * schedule->interval_ns);
  schedule->port = lrand48() % ports;
}

// Divides the rate between reads and writes in the proportion that the file has.
static void start_arrivals(uint32_t count, uint32_t ports, double rate, double begin, uint64_t start_ns) {
  uint32_t totals[2] = {0, 0};
  for (uint32_t number = 0; number < count; number++) totals[entries[number].is_write]++;
  srand48(begin * count);
  for (int is_write = 0; is_write < 2; is_write++) {
    arrivals[is_write].due_ns = end_ns;
    if (!totals[is_write]) continue;
    arrivals[is_write] = (Arrivals){1e9 / rate * count / totals[is_write], start_ns, (uint32_t)(begin * count) % count, 0};
    schedule_next(&arrivals[is_write], ports);
  }
}

// Sends the requests that are due with ~RATE, and sets the timer for the next one. Returns 0 when the run has ended.
static int send_arrivals(uint32_t count, uint32_t ports, int timer) {
  uint64_t at_ns = now_ns(), wake_ns = 0;
  for (int is_write = 0; is_write < 2; is_write++) {
    Arrivals *schedule = &arrivals[is_write];
    while (schedule->due_ns <= at_ns && schedule->due_ns < end_ns) {
      uint32_t number = is_write * ports + schedule->port;
      while (number < connections && clients[number].open) number += 2 * ports;
      if (number >= connections) break; // The request waits until a reply frees a connection.
      while (entries[schedule->next].is_write != is_write) schedule->next = (schedule->next + 1) % count;
      Connection *client = &clients[number];
      client->first = client->next = schedule->next;
      client->end = count;
      send_batch(client);
      client->begun_ns = schedule->due_ns;
      schedule->next = client->next % count;
      schedule_next(schedule, ports);
    }
    uint64_t due_ns = schedule->due_ns;
    if (due_ns > at_ns && due_ns < end_ns && (!wake_ns || due_ns < wake_ns)) wake_ns = due_ns;
  }
  timerfd_settime(timer, TFD_TIMER_ABSTIME, &(struct itimerspec){.it_value = {wake_ns / 1000000000, wake_ns % 1000000000}}, NULL);
  if (wake_ns) return 1;
  for (uint32_t number = 0; number < connections; number++)
    if (clients[number].open) return 1;
  return 0;
}

static void receive(int socket, char *buffer, size_t *bytes) {
  ssize_t got = recv(socket, buffer + *bytes, ANSWER_MAX - *bytes, 0);
  if (got <= 0) fail("the server has closed the connection, or answers with more than %d bytes", ANSWER_MAX);
  *bytes += got;
}

// Returns 0 until the replies to the whole batch have arrived. Then checks that of WAITAOF, and removes it and WAIT's.
static int confirm(Connection *client) {
  size_t at = 0, length = 0, requests_end = 0;
  int is_good, local, replicas;
  for (uint32_t number = 0; number < client->open + 2; number++, at += length) {
    if (number == client->open) requests_end = at;
    if (at == client->bytes || !(length = redis_answer(client->answer + at, client->bytes - at, &is_good))) return 0;
  }
  char *reply = client->answer + at - length;
  reply[length - 1] = 0;
  if (sscanf(reply, "*2 :%d :%d", &local, &replicas) != 2 || local < 1 || replicas < 2)
    fail("WAITAOF has not confirmed a majority: %s", reply);
  client->bytes = requests_end;
  client->has_waitaof = 0;
  return 1;
}

// Counts the complete replies that a client has received, and sends its next requests.
static void handle_answers(Connection *client) {
  if (client->has_waitaof && !confirm(client)) return;
  uint64_t at_ns = now_ns(), took_ns = at_ns - client->begun_ns;
  // With a RATE, every request that was due in the measured time counts, however late its reply is.
  int is_counted = period_ns ? client->begun_ns >= begun_ns : at_ns >= begun_ns && at_ns < end_ns;
  size_t done = 0, length;
  int is_good;
  while (client->open && done < client->bytes) {
    const char *answer = client->answer + done;
    length = parse_answer(answer, client->bytes - done, &is_good);
    if (length == 0) break;
    uint32_t number = client->next - client->open--;
    if (!is_good && !failed++)
      for (size_t at = 0; at < length && at < sizeof failure - 1; at++)
        failure[at] = answer[at] < ' ' || answer[at] > '~' || strchr("\"\\", answer[at]) ? ' ' : answer[at]; // for JSON
    if (is_good && answered++ % SAMPLED == 0) show(number, answer, length);
    if (is_counted && !entries[number].is_part) {
      counts[entries[number].kind]++;
      steps[entries[number].kind][step_of(took_ns)]++;
    }
    done += length;
  }
  memmove(client->answer, client->answer + done, client->bytes -= done);
  advance(client, at_ns);
}

// Passes each complete frame to the client whose call it belongs to. Other frames are skipped.
static void demultiplex(Channel *channel) {
  const char *frame = channel->in, *stop = frame + channel->in_bytes;
  for (size_t bytes; frame + FRAME_HEAD <= stop && frame + (bytes = frame_bytes(frame)) <= stop; frame += bytes) {
    if (frame[3] == GOAWAY) fail("the server has closed the connection");
    for (uint32_t number = channel - channels; number < connections; number += channel_count) {
      Connection *client = &clients[number];
      if (!client->open || memcmp(frame + 5, &client->stream, sizeof client->stream)) continue;
      if (client->bytes + bytes > ANSWER_MAX) fail("the server answers with more than %d bytes", ANSWER_MAX);
      memcpy(client->answer + client->bytes, frame, bytes);
      client->bytes += bytes;
      handle_answers(client);
    }
  }
  memmove(channel->in, frame, channel->in_bytes = stop - frame);
}

// Begins HTTP/2 with the largest windows, so that no reply waits for a WINDOW_UPDATE.
static void greet_http2(int socket, int port) {
  static const char preface[] = "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
                                "\0\0\6\4\0\0\0\0\0\0\4\x7f\xff\xff\xff" // SETTINGS: the window of each stream
                                "\0\0\4\10\0\0\0\0\0\x7f\xff\0\0";       // WINDOW_UPDATE: that of the connection
  static const char acknowledgement[] = "\0\0\0\4\1\0\0\0\0";
  char first; // of the server's SETTINGS, which demultiplex skips later
  if (send(socket, preface, sizeof preface - 1, MSG_NOSIGNAL) < 0 || recv(socket, &first, 1, MSG_PEEK) < 1 || first ||
      send(socket, acknowledgement, FRAME_HEAD, MSG_NOSIGNAL) < 0)
    fail("port %d does not speak HTTP/2", port);
}

static int connected(int port, const char *greeting) {
  struct sockaddr_in address = {.sin_family = AF_INET, .sin_port = htons(port), .sin_addr.s_addr = htonl(INADDR_LOOPBACK)};
  int made = socket(AF_INET, SOCK_STREAM, 0), yes = 1;
  if (connect(made, (struct sockaddr *)&address, sizeof address)) fail("port %d cannot be reached: %m", port);
  setsockopt(made, IPPROTO_TCP, TCP_NODELAY, &yes, sizeof yes);
  struct timeval timeout = {.tv_sec = SILENCE_MS / 1000};
  setsockopt(made, SOL_SOCKET, SO_RCVTIMEO, &timeout, sizeof timeout);
  if (parse_answer == grpc_answer) greet_http2(made, port);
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

// Makes `poll` report an event without a connection every `interval_ns` from `start_ns` on. Returns the timer.
static int start_timer(int poll, uint64_t start_ns, uint64_t interval_ns) {
  struct itimerspec times = {{interval_ns / 1000000000, interval_ns % 1000000000}, {start_ns / 1000000000, start_ns % 1000000000}};
  struct epoll_event event = {.events = EPOLLIN, .data.ptr = NULL};
  int timer = timerfd_create(CLOCK_MONOTONIC, 0);
  if (timerfd_settime(timer, TFD_TIMER_ABSTIME, &times, NULL) || epoll_ctl(poll, EPOLL_CTL_ADD, timer, &event))
    fail("the timer cannot be started: %m");
  return timer;
}

int main(int argc, char **argv) {
  if (argc < 10) fail("usage: player FILE http|grpc|redis|waitaof CONNECTIONS PIPELINE [~]RATE GREETING SECONDS BEGIN PORT...");
  uint32_t count, ports = argc - 9;
  connections = atoi(argv[3]);
  is_random = *argv[5] == '~';
  double rate = atof(argv[5] + is_random), seconds = atof(argv[7]), begin = atof(argv[8]);
  open_requests(argv[1], &count);
  parse_answer = !strcmp(argv[2], "http") ? http_answer : !strcmp(argv[2], "grpc") ? grpc_answer : redis_answer;
  uses_waitaof = !strcmp(argv[2], "waitaof");
  pipeline = atoi(argv[4]);
  if (connections < 1 || connections > CONNECTIONS_MAX || pipeline < 1 || count < connections) fail("too few or too many");
  if (pipeline > 1 && (rate || parse_answer == grpc_answer)) fail("a PIPELINE is not possible with a RATE or with gRPC");
  if (is_random && (!rate || !seconds || connections < 2 * ports)) fail("~RATE needs SECONDS, and two connections per port");
  if (parse_answer == grpc_answer) channels = calloc(channel_count = ports, sizeof *channels);
  int poll = epoll_create1(0);
  for (uint32_t number = 0; number < connections; number++) {
    Connection *client = &clients[number];
    client->first = (uint64_t)count * number / connections;
    client->end = (uint64_t)count * (number + 1) / connections;
    client->next = client->first + begin * (client->end - client->first);
    client->answer = malloc(ANSWER_MAX);
    client->channel = channels ? &channels[number % ports] : NULL;
    if (channels && number >= ports) continue;
    client->socket = connected(atoi(argv[9 + number % ports]), argv[6]);
    if (channels) client->channel->socket = client->socket;
    struct epoll_event event = {.events = EPOLLIN, .data.ptr = client};
    epoll_ctl(poll, EPOLL_CTL_ADD, client->socket, &event);
  }
  uint64_t start_ns = now_ns(), interval_ns = rate ? 1e9 / rate : 0;
  begun_ns = start_ns + (uint64_t)(seconds * 2e8);
  end_ns = seconds ? begun_ns + (uint64_t)(seconds * 8e8) : UINT64_MAX;
  period_ns = interval_ns * connections;
  busy = connections;
  int timer = rate ? start_timer(poll, start_ns, interval_ns) : -1;
  for (uint32_t number = 0; number < connections; number++) {
    clients[number].due_ns = start_ns + number * interval_ns;
    advance(&clients[number], start_ns);
  }
  if (is_random) start_arrivals(count, ports, rate, begin, start_ns);
  for (uint64_t heard_ns = start_ns, ticks; is_random ? send_arrivals(count, ports, timer) : busy > 0;) {
    for (uint32_t number = 0; number < channel_count; number++) flush(&channels[number]);
    struct epoll_event events[64];
    int ready = epoll_wait(poll, events, 64, SILENCE_MS);
    if (ready <= 0 || now_ns() - heard_ns > SILENCE_MS * 1000000ull) fail("no answer within %d ms", SILENCE_MS);
    for (int number = 0; number < ready; number++) {
      Connection *client = events[number].data.ptr;
      uint64_t at_ns = now_ns();
      if (client != NULL) {
        heard_ns = at_ns;
        if (client->channel) {
          receive(client->channel->socket, client->channel->in, &client->channel->in_bytes);
          demultiplex(client->channel);
        } else {
          receive(client->socket, client->answer, &client->bytes);
          handle_answers(client);
        }
      } else if (!is_random && read(timer, &ticks, sizeof ticks) > 0) {
        for (uint32_t other = 0; other < connections; other++) advance(&clients[other], at_ns);
      }
    }
  }
  double counted_s = ((!seconds || (rate && now_ns() > end_ns) ? now_ns() : end_ns) - begun_ns) / 1e9;
  static char result[4096];
  int at = snprintf(result, sizeof result, "{\"all\": %lu, \"failed\": %lu, \"failure\": \"%s\", \"seconds\": %f, \"kinds\": {",
                    answered + failed, failed, failure, counted_s);
  for (int kind = 0, shown = 0; kind < KINDS; kind++)
    if (counts[kind])
      at += snprintf(result + at, sizeof result - at, "%s\"%d\": [%lu, %f, %f, %f]", shown++ ? ", " : "", kind,
                     counts[kind], percentile_ms(kind, 0.5), percentile_ms(kind, 0.99), percentile_ms(kind, 0.999));
  at += snprintf(result + at, sizeof result - at, "}}");
  show(RESULT, result, at);
  return 0;
}
