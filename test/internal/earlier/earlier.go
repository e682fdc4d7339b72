// Package earlier lists the earlier releases, and says which of them the tests try. Release 0.N has the number N.
//
// The variable RFS_TEST_RELEASES selects them: "0" is none, and a list such as "3" or "1,2" is these. The default is
// "all".
package earlier

import (
	"cmp"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"

	"rfs/placement"
)

// Versions has the newest cluster version of each release, from the first on. scripts/released.sh has their commits.
var Versions = []placement.Version{placement.Version1, placement.Version2, placement.Version6, placement.Version8}

// Selected returns the numbers of the releases to try, in ascending order.
func Selected() (numbers []int, _ error) {
	list := cmp.Or(os.Getenv("RFS_TEST_RELEASES"), "all")
	words := strings.Split(list, ",")
	for n := 1; n <= len(Versions); n++ {
		if list == "all" || slices.Contains(words, strconv.Itoa(n)) {
			numbers = append(numbers, n)
		}
	}
	if list != "all" && list != "0" && len(numbers) != len(words) {
		return nil, fmt.Errorf("RFS_TEST_RELEASES=%s: want 0, all, or different numbers from 1 to %d with commas between",
			list, len(Versions))
	}
	return numbers, nil
}

// Demanded reports whether RFS_TEST_RELEASES asks for a release. A test that cannot try it must then fail, not skip.
func Demanded(release int) bool {
	numbers, _ := Selected()
	return os.Getenv("RFS_TEST_RELEASES") != "" && slices.Contains(numbers, release)
}
