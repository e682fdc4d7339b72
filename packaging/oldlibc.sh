#!/usr/bin/env bash
# usage: packaging/oldlibc.sh VERSION DIR
# Fills DIR with stand-ins for the libraries of glibc VERSION. A program that is linked with -LDIR runs with that glibc and all
# later ones, and the link fails if it needs a newer function.
#
# glibc keeps every version of every function, but a linker binds to the newest. So the stand-ins are made from the compiler's
# glibc: they have the names that VERSION had, each in its newest version of then, and no code.
set -euo pipefail
version=$1 dir=$2 cc=${CC:-gcc}
mkdir -p "$dir"
cd "$dir"

# Prints "library version name type size" for each symbol. glibc 2.32 and 2.34 moved those of threads and of dlopen into libc.
for lib in libc.so.6 libpthread.so.0 libdl.so.2 libresolv.so.2; do
	LC_ALL=C readelf -W --dyn-syms "$($cc -print-file-name=$lib)" | sed "s/^/$lib /"
done | awk -v most="$version" '
	function rank(v,  p) { split(v, p, "."); return p[1] * 1000000 + p[2] * 1000 + p[3] }
	$8 != "UND" && $8 != "ABS" && $5 ~ /FUNC|OBJECT/ && split($9, part, /@+GLIBC_/) == 2 && part[2] ~ /^[0-9]/ {
		name = part[1]
		if (part[2] == "2.32" || part[2] == "2.34") moved[name] = 1
		if (rank(part[2]) <= rank(most) && rank(part[2]) > rank(has[name])) { has[name] = part[2]; lib[name] = $1; kind[name] = $5 " " $4 }
	}
	END {
		for (name in lib) {
			if (name ~ /^(pthread|sem)_/ && moved[name]) lib[name] = "libpthread.so.0"
			if (name ~ /^dl/ && moved[name]) lib[name] = "libdl.so.2"
			if (name ~ /^(__)?res_n?(search|query)$/) lib[name] = "libresolv.so.2"
			if (moved[name] && lib[name] == "libc.so.6" && name != "__libc_start_main") continue # of other libraries, which rfs does not need
			print lib[name], has[name], name, kind[name]
		}
	}' | sort >symbols

for lib in libc.so.6 libpthread.so.0 libdl.so.2 libresolv.so.2; do
	awk -v lib=$lib '$1 == lib { print $4 == "OBJECT" ? "char " $3 "[" $5 "] = {1};" : "void " $3 "(void) {}" }' symbols >stub.c
	awk -v lib=$lib '$1 == lib { names[$2] = names[$2] $3 "; " } END { for (v in names) print "GLIBC_" v " { " names[v] "};" }' symbols >stub.map
	$cc -w -shared -fPIC -nostdlib -fno-builtin -fno-stack-protector -Wl,-soname,$lib,--version-script,stub.map -o $lib stub.c
	[ $lib = libc.so.6 ] || ln -sf $lib "${lib%.*}"
done

# Before glibc 2.34 its headers gave res_search, which Go's package net calls, another name.
echo 'int __res_search(const char *, int, int, unsigned char *, int);
int res_search(const char *name, int class, int type, unsigned char *b, int n) { return __res_search(name, class, type, b, n); }' |
	$cc -O2 -fPIC -c -x c -o renamed.o -
ar rcs renamed.a renamed.o
rm libresolv.so
echo "GROUP($PWD/renamed.a $PWD/libresolv.so.2)" >libresolv.so
# Since glibc 2.38 its headers give strtol, which librfs calls, another name.
echo 'long strtol(const char *, char **, int);
long __isoc23_strtol(const char *text, char **end, int base) { return strtol(text, end, base); }' |
	$cc -O2 -fPIC -fvisibility=hidden -c -x c -o isoc23.o -
ar rcs isoc23.a isoc23.o
echo "GROUP($PWD/isoc23.a $PWD/libc.so.6 $($cc -print-file-name=libc_nonshared.a) AS_NEEDED($PWD/libpthread.so.0))" >libc.so
