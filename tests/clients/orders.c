/* Stores orders over the Redis protocol, with Debian's hiredis. Build with: cc orders.c -lhiredis */

#include <hiredis/hiredis.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

static redisContext *node;

static void show(const redisReply *reply)
{
    switch (reply->type) {
    case REDIS_REPLY_ARRAY:
        printf("[");
        for (size_t i = 0; i < reply->elements; i++) {
            printf(i ? " " : "");
            show(reply->element[i]);
        }
        printf("]");
        break;
    case REDIS_REPLY_INTEGER:
        printf("%lld", reply->integer);
        break;
    case REDIS_REPLY_NIL:
        printf("nil");
        break;
    default:
        fwrite(reply->str, 1, reply->len, stdout);
    }
}

static void take(redisReply *reply)
{
    if (reply == NULL) {
        fprintf(stderr, "%s\n", node->errstr);
        exit(1);
    }
    show(reply);
    printf("\n");
    freeReplyObject(reply);
}

int main(int argc, char **argv)
{
    const char price[] = "100\0\xff\r\n";
    const char *words[] = {"VAULT.GET", "linearizable", "price", "none"};
    redisReply *reply;

    if (argc != 2)
        return 2;
    node = redisConnect("127.0.0.1", atoi(argv[1]));
    if (node == NULL || node->err)
        return 1;
    take(redisCommand(node, "FLUSHDB"));
    take(redisCommand(node, "SET price %b EX 60", price, sizeof(price) - 1));
    reply = redisCommand(node, "GET price");
    printf("%d\n", reply != NULL && reply->len == sizeof(price) - 1 && memcmp(reply->str, price, reply->len) == 0);
    freeReplyObject(reply);

    /* A pipeline, in which reads and writes alternate. */
    for (int order = 0; order < 3; order++) {
        redisAppendCommand(node, "INCRBY position %d", 100);
        redisAppendCommand(node, "GET position");
    }
    for (int answer = 0; answer < 6; answer++) {
        if (redisGetReply(node, (void **)&reply) != REDIS_OK)
            return 1;
        take(reply);
    }

    take(redisCommand(node, "MULTI"));
    take(redisCommand(node, "HSET order:1 side buy"));
    take(redisCommand(node, "HGETALL order:1"));
    take(redisCommand(node, "EXEC"));

    /* Commands that are specific to VaultDB. */
    take(redisCommand(node, "VAULT.PUT price 101"));
    take(redisCommandArgv(node, 4, words, NULL));
    take(redisCommand(node, "VAULT.IDEMPOTENT fill-1 VAULT.INCREMENT position BY -300"));
    take(redisCommand(node, "VAULT.IDEMPOTENT fill-1 VAULT.INCREMENT position BY -300"));
    take(redisCommand(node, "VAULT.PUT price 102 IF 1"));
    redisFree(node);
    return 0;
}
