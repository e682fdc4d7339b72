# Builds librfs.so.1 and librfs-preload.so. Targets: all, lint, install.
OUT ?= ../bin
PREFIX ?= /usr/local
LIBDIR ?= $(PREFIX)/lib
CFLAGS ?= -O2 -g

# The preload library defines functions that _FORTIFY_SOURCE and _FILE_OFFSET_BITS would rename. It gets null pointers that their prototypes forbid.
flags = -std=c11 -D_GNU_SOURCE -Wall -Wextra -Wshadow -fPIC -fvisibility=hidden -fno-plt -fno-delete-null-pointer-checks $(CPPFLAGS) $(CFLAGS) -U_FORTIFY_SOURCE -U_FILE_OFFSET_BITS -U_TIME_BITS
# The libraries stay after dlclose, since threads that end call them. Signal handlers cannot bind symbols lazily.
link = -shared -pthread -Wl,-z,defs,-z,now,-z,nodelete,-soname,$(@F) $(LDFLAGS)
core = binding.c call.c file.c own.c process.c ring.c session.c transfer.c
headers = $(wildcard *.h)

.PHONY: all lint install
all: $(OUT)/librfs.so.1 $(OUT)/librfs-preload.so

$(OUT)/librfs.so.1: librfs.c batch.c buffer.c $(core) $(headers) librfs.map
	@mkdir -p $(OUT)
	$(CC) $(flags) -o $@ $(filter %.c,$^) $(link) -Wl,--version-script,librfs.map
	ln -sf librfs.so.1 $(OUT)/librfs.so

$(OUT)/librfs-preload.so: preload.c debug.c $(core) $(headers)
	@mkdir -p $(OUT)
	$(CC) $(flags) -o $@ $(filter %.c,$^) $(link) -ldl

# The one malloc is a buffer that glibc takes over, which the analyzer cannot see.
lint:
	for f in *.c; do gcc $(flags) -Werror -fanalyzer -Wno-analyzer-malloc-leak -c -o /dev/null $$f || exit; done

install: all
	install -D -m 644 -t '$(DESTDIR)$(PREFIX)/include' rfs.h
	install -D -m 644 -t '$(DESTDIR)$(LIBDIR)' $(OUT)/librfs.so.1 $(OUT)/librfs-preload.so
	ln -sf librfs.so.1 '$(DESTDIR)$(LIBDIR)/librfs.so'
	install -d '$(DESTDIR)$(LIBDIR)/pkgconfig'
	sed 's|@PREFIX@|$(PREFIX)|; s|@LIBDIR@|$(LIBDIR)|' rfs.pc.in | install -m 644 /dev/stdin '$(DESTDIR)$(LIBDIR)/pkgconfig/rfs.pc'
	install -D -m 644 -t '$(DESTDIR)$(PREFIX)/share/man/man3' man/rfs_pread.3
	install -D -m 644 -t '$(DESTDIR)$(PREFIX)/share/man/man7' man/librfs.7
	for name in pwrite batch alloc free why; do echo .so man3/rfs_pread.3 | install -m 644 /dev/stdin '$(DESTDIR)$(PREFIX)/share/man/man3/'rfs_$$name.3 || exit; done
