package grant

import "time"

// ReplacedTime is how long a file outlives the rename that replaced it: a program may have looked up its name, and be
// about to open it.
const ReplacedTime = 2 * time.Second
