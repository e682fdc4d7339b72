/* What the files of the preload library share. */
#ifndef PRELOAD_H
#define PRELOAD_H

#include "core.h"

/* rfs reports large blocks. Files with small ones are on other file systems, which saves a look at /proc/self/mountinfo. */
static inline bool may_be_rfs(const struct file *f) { return f->block_size >= 16 << 10; }

bool file_is_on_rfs(const struct file *f);

/* debug.c: RFS_PRELOAD_DEBUG */

enum { BY_RING, BY_FUSE };

extern bool debug;

void debug_explain(int fd, const char *why);
void debug_count(int fd, int op, int way, ssize_t bytes);
void debug_report(void);

#endif
