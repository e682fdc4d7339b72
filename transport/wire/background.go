package wire

// FlagBackground marks a READ or PREPARE as part of a rebuild, a move or a scrub. The target throttles it in favour of
// clients' requests (since version 2).
const FlagBackground = 1 << 7
