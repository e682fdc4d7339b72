package wire

// FlagBackground marks a READ or PREPARE as part of a rebuild, a move or a scrub. The target throttles it in favour of
// clients' requests (since version 2).
//
// In a SYNC it says that no writer waits, so the slot need not go on without the holders that are down.
const FlagBackground = 1 << 7
