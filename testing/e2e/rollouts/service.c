// The service under `config exec` and `render`. It is written in C because a run starts it many thousand times.
//
//   service run            serves the value in APP_VALUE until SIGTERM
//   service check FILE     validates a rendered file
//   service reload FILE    applies the file as `systemctl reload-or-restart` would
//
// plan.py describes the values, journal.py the records, and instance.py the variables.

#include <arpa/inet.h>
#include <fcntl.h>
#include <poll.h>
#include <signal.h>
#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>
#include <unistd.h>

enum { TEXT_BYTES = 64, BUFFER_BYTES = 1024, BACKLOG = 16, POLL_MS = 50, START_TIME_FIELD = 22 };

static char value[TEXT_BYTES];
static double started_at;
static volatile sig_atomic_t is_stopping;

static double now(void) {
    struct timespec time;
    clock_gettime(CLOCK_BOOTTIME, &time);
    return time.tv_sec + time.tv_nsec / 1e9;
}

// Returns the time of the fork. On a busy machine, the check period begins long before `main`.
static double start_time(void) {
    char word[TEXT_BYTES];
    FILE *stat = fopen("/proc/self/stat", "r");
    for (int field = 1; field <= START_TIME_FIELD; field++) {
        if (!stat || fscanf(stat, "%63s", word) != 1) abort();
    }
    fclose(stat);
    return atof(word) / sysconf(_SC_CLK_TCK);
}

static double number(const char *variable) {
    return atof(getenv(variable));
}

static void record(const char *event, const char *detail) {
    int journal = open(getenv("JOURNAL"), O_WRONLY | O_APPEND);
    dprintf(journal, "%s %s %s\n", getenv("LIFE"), event, detail);
    close(journal);
}

// Records an event that was planned for this age of the process, and a stall if it comes too late.
static void record_planned(const char *event, double age) {
    if (now() - started_at > age + number("SLACK")) record("stalled", event);
    record(event, value);
}

// Returns whether the value has a flaw for this instance: the given one, or any for "-".
static bool has_flaw(const char *flaw) {
    const char *victims = strrchr(value, '-');
    return strchr(victims, getenv("LIFE")[0]) && strstr(value, flaw);
}

static void stop(int signal_number) {
    (void)signal_number;
    is_stopping = true;
}

// Returns -1 while the port is in use.
static int open_listener(void) {
    struct sockaddr_in address = {
        .sin_family = AF_INET,
        .sin_port = htons(number("PORT")),
        .sin_addr.s_addr = htonl(INADDR_LOOPBACK),
    };
    int listener = socket(AF_INET, SOCK_STREAM, 0);
    setsockopt(listener, SOL_SOCKET, SO_REUSEADDR, &(int){1}, sizeof(int));
    if (bind(listener, (struct sockaddr *)&address, sizeof address) == 0 && listen(listener, BACKLOG) == 0) {
        return listener;
    }
    close(listener);
    return -1;
}

static void respond(int listener, bool is_serving) {
    char request[BUFFER_BYTES];
    int connection = accept(listener, NULL, NULL);
    if (read(connection, request, sizeof request) > 0) {
        const char *status = is_serving ? "200 OK" : "503 Service Unavailable";
        dprintf(connection, "HTTP/1.1 %s\r\nConnection: close\r\nContent-Length: 0\r\n\r\n", status);
    }
    close(connection);
}

static int run(void) {
    signal(SIGTERM, stop);
    signal(SIGPIPE, SIG_IGN);
    snprintf(value, sizeof value, "%s", getenv("APP_VALUE"));
    record("starting", value);

    bool has_http = strcmp(getenv("KIND"), "exec-http") == 0;
    bool has_tcp = strcmp(getenv("KIND"), "exec-tcp") == 0;
    // No supervisor can detect a sick program without a check, so such a program crashes instead.
    bool is_sick = has_flaw("sick") && (has_http || has_tcp);
    bool crashes = has_flaw("-") && !is_sick;
    double crash_age = has_flaw("invalid") ? 0 : number(has_flaw("late") ? "LATE_CRASH" : "EARLY_CRASH");
    double boot_age = number("BOOT");

    pid_t supervisor = getppid();
    bool is_serving = false;
    struct pollfd listener = {.fd = -1, .events = POLLIN};
    while (!is_stopping && getppid() == supervisor) {
        double age = now() - started_at;
        if (crashes && age >= crash_age) {
            record_planned("failed", crash_age);
            return EXIT_FAILURE;
        }
        if (unlink("accident") == 0) {
            record("failed", value);
            return EXIT_FAILURE;
        }
        if (!is_serving && !is_sick && age >= boot_age) {
            record_planned("serving", boot_age);
            is_serving = true;
        }

        if (listener.fd < 0 && (has_http || (has_tcp && is_serving))) listener.fd = open_listener();
        bool is_idle = is_serving && !crashes;
        if (poll(&listener, 1, is_idle ? 10 * POLL_MS : POLL_MS) > 0) respond(listener.fd, is_serving);
    }
    record("stopped", value);
    return EXIT_SUCCESS;
}

// A link with the name of the life stands for the running daemon. Its target is the daemon's value.
static int reload(const char *backends) {
    const char *daemon = getenv("LIFE");
    char running[TEXT_BYTES] = "";
    if (readlink(daemon, running, sizeof running - 1) < 0 || strcmp(running, value) != 0) {
        unlink(daemon);
        record("starting", value);
        poll(NULL, 0, number("BOOT") * 1000);
        if (has_flaw("-")) {
            record("failed", value);
            return EXIT_FAILURE;
        }
        record("serving", value);
        if (symlink(value, daemon) != 0) abort();
    }
    record("routing", backends);
    return EXIT_SUCCESS;
}

int main(int count, char **words) {
    started_at = start_time();
    if (count == 2) return run();

    char backends[TEXT_BYTES];
    FILE *file = fopen(words[2], "r");
    if (!file || fscanf(file, "%63s %63s", value, backends) != 2) return EXIT_FAILURE;
    if (strcmp(words[1], "reload") == 0) return reload(backends);

    if (!has_flaw("invalid")) return EXIT_SUCCESS;
    record("refused", value);
    return EXIT_FAILURE;
}
