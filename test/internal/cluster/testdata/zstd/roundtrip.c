// roundtrip FILE: compresses a file, and decompresses it to the same.
#include <stdio.h>
#include <string.h>

#include "zstd.h"

static char in[1 << 22], packed[1 << 23], out[1 << 22];

int main(int argc, char **argv)
{
	FILE *f = fopen(argv[1], "r");
	size_t n = f ? fread(in, 1, sizeof in, f) : 0;
	size_t m = ZSTD_compress(packed, sizeof packed, in, n, 3);
	return n == 0 || ZSTD_isError(m) || ZSTD_decompress(out, sizeof out, packed, m) != n || memcmp(in, out, n) != 0;
}
