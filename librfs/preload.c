/* The calls that librfs-preload.so takes. */
#include "rfs.h"
