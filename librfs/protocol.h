/* The bytes that a program shares with its mount. internal/mountapi/ring/doc.go defines them. */
#ifndef PROTOCOL_H
#define PROTOCOL_H

#include <stdatomic.h>
#include <stdint.h>
#include <sys/ioctl.h>

struct hello {
	uint32_t version, name_len;
	char name[56];
};

struct token {
	uint8_t bytes[16];
};

#define HELLO _IOR(0xf7, 'h', struct hello)
#define BIND _IOW(0xf7, 'b', struct token)

enum { VERSION = 1, MAX_LENGTH = 16 << 20 };
enum { NEW_RING = 1, NEW_REGION, FREE };
enum { LAST = 1, HURRY = 2 };
enum { UNBOUND = -4096, MAPPED = -4097, PRIVILEGED = -4098, CACHED = -4099 };

struct order {
	uint32_t kind, id;
	uint64_t size;
};

struct answer {
	uint32_t error, id;
	struct token token;
};

struct header {
	_Alignas(64) _Atomic uint32_t submitted;
	_Atomic uint32_t wake_at, waiting;
	_Alignas(64) _Atomic uint32_t completed;
	_Atomic uint32_t asleep, ended;
};

struct request {
	uint64_t tag, offset, at;
	uint32_t length, file, region;
	uint8_t op, flags, unused[10];
};

struct completion {
	uint64_t tag;
	int64_t result;
};

_Static_assert(sizeof(struct header) == 128 && sizeof(struct request) == 48 && sizeof(struct answer) == 24, "the protocol's sizes");

#endif
