CFLAGS = -O0 -DZSTD_NO_INLINE -DZSTD_LEGACY_SUPPORT=0 -DZSTD_DISABLE_ASM
OBJECTS = $(patsubst %.c,%.o,$(filter-out roundtrip.c zbuff%,$(wildcard *.c)))

roundtrip: roundtrip.o libzstd.a
	$(CC) -o $@ $^ -lpthread

libzstd.a: $(OBJECTS)
	$(AR) rcs $@ $^
