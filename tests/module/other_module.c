/* A module whose command OTHER.CALL runs its arguments as a command. It needs no header: the server looks up its API by name. */
#include <stddef.h>

static void *(*call)(void *, const char *, const char *, ...);
static const char *(*text_of)(void *, size_t *);
static int (*pass_on)(void *, void *);
static void (*free_reply)(void *);

static int run(void *ctx, void **words, int count) {
    void *reply = call(ctx, text_of(words[1], NULL), "E!v", words + 2, (size_t)count - 2);
    pass_on(ctx, reply);
    free_reply(reply);
    return 0;
}

int RedisModule_OnLoad(void *ctx, void **arguments, int count) {
    int (*look_up)(const char *, void *) = *(int (**)(const char *, void *))ctx;
    void (*describe)(void *, const char *, int, int);
    int (*add_command)(void *, const char *, int (*)(void *, void **, int), const char *, int, int, int);
    look_up("RedisModule_Call", &call);
    look_up("RedisModule_StringPtrLen", &text_of);
    look_up("RedisModule_ReplyWithCallReply", &pass_on);
    look_up("RedisModule_FreeCallReply", &free_reply);
    look_up("RedisModule_SetModuleAttribs", &describe);
    look_up("RedisModule_CreateCommand", &add_command);
    describe(ctx, "other", 1, 1);
    return add_command(ctx, "other.call", run, "write", 0, 0, 0);
}
