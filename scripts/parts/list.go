package main

import (
	"errors"
	"fmt"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"time"
)

// limit is the time that a part may take on two cores with warm caches. A part that outgrows it must be split.
const limit = 10 * time.Minute

// seedWord stands in the command of a search, in the place of its first seed.
const seedWord = "{seed}"

// A part is a command for bash.
type part struct {
	name, command string
	// rounds is above 0 for a search, which tries new inputs each time and so is never done. A call without a limit of
	// time runs it so often.
	rounds int
}

// lastRelease is N of the newest release 0.N.
const lastRelease = 4

// all returns the parts. Those whose names begin with "gate" are what .ci/run checks.
func all() []part {
	const sim = "make sim RELEASES=0 "
	const allButSlow = "PKG='quick serial s3 counts'"
	const upgrades = `PKG='./test/internal/cluster -count 1 -run "Upgrade|Stay"'`
	const mappings = "RIG_RUN='TestMmap|Mapped|WrittenPages|CachedReadsFollow|AppendsOfManyParts' " +
		"RIG_SKIP='(ChangesBesideMappedStores|AMappedEnd)/='" // on 6.1 their default options use the page cache, too
	const races = "'WhatOthersAppend|BesideMappedStores|MappedZeros'"
	return slices.Concat(
		[]part{
			{name: "gate-lint", command: "make -k lint api"},
			{name: "gate-quick", command: "make test RACE=1 PKG=quick"},
			{name: "gate-slow", command: "make test INVARIANTS=1 PKG=slow"},
			{name: "gate-rest", command: "make test INVARIANTS=1 PKG='serial s3 counts'"},
			{name: "gate-sim", command: sim + "SEEDS=8 SIMFLAGS='-run TestSeeds -short'"},
			{name: "gate-roce", command: "make test-rdma RIG=roce RDMA_PKG='./cgo/ibverbs ./verbs ./rdma'"},
		},
		// With the tag, it shares the compiled packages with gate-slow.
		withGuests(part{name: "gate-kernel", command: "GOFLAGS=-tags=invariants make test-kernels ONLY=mount GUESTS=6.1 " + mappings}),
		[]part{
			{name: "release-1", command: "make test RACE=1 RELEASES=1 " + upgrades},
			{name: "release-2", command: "make test RACE=1 RELEASES=2 " + upgrades},
			// This cluster has the files of three releases, so it also gets the faults and the real programs.
			{name: "release-3", command: "make test RACE=1 RELEASES=3 PKG='./test/internal/cluster -count 1'"},
		},
		numbered(4, lastRelease, part{name: "release", command: "make test RACE=1 RELEASES={n} " + upgrades}),
		numbered(1, 5, part{name: "race", command: "make test RACE=1 PKG=slow:{n}/5"}),
		[]part{
			{name: "race-long", command: "make test RACE=1 PKG=long"},
			{name: "race-s3", command: "make test RACE=1 PKG=s3"},
			// These have the build that sites run: with RDMA and DPDK, and without the invariants.
			{name: "plain-quick", command: "scripts/rig/deps.sh && make test " + allButSlow},
			{name: "plain-slow", command: "scripts/rig/deps.sh && make test PKG=slow"},
			{name: "soft-roce", command: "make test-rdma"},
			{name: "dpdk", command: "make test-dpdk"},
			{name: "slurm", command: "make test-slurm"},
			{name: "runbooks", command: "make build && scripts/runbooks.sh"},
			{name: "site-healthy", command: "make test-site ONLY=healthy"},
			{name: "site-faults", command: "make test-site ONLY=faults"},
			{name: "kernel-6.1", command: "make test-kernels ONLY=mount GUESTS=6.1"},
			{name: "kernel-6.12", command: "make test-kernels ONLY=mount GUESTS=6.12"},
			{name: "kernel-arm64", command: "make test-kernels ONLY=mount GUESTS=arm64"},
			{name: "kernel-64k-rest", command: "make test-kernels ONLY=mount GUESTS=64k RIG_SKIP=" + races},
			{name: "kernel-64k-races", command: "make test-kernels ONLY=mount GUESTS=64k RIG_RUN=" + races},
			{name: "kernel-twin-6.1", command: "make test-kernels ONLY=twin GUESTS=6.1"},
			{name: "kernel-successors", command: "make test-kernels ONLY=twin GUESTS=6.1 RIG_RUN=TestSuccessors"},
			{name: "kernel-twin-6.12", command: "make test-kernels ONLY=twin GUESTS=6.12"},
			{name: "kernel-twin-arm64", command: "make test-kernels ONLY=twin GUESTS=arm64"},
			{name: "kernel-twin-64k", command: "make test-kernels ONLY=twin GUESTS=64k"},
			{name: "options-5.14", command: "RFS_TEST_MOUNT=kernel=5.14 make test INVARIANTS=1 PKG='./mount ./test/internal/twin -count 1'"},
			{name: "options-5.4", command: "RFS_TEST_MOUNT=kernel=5.4 make twin SEEDS=20"},
			{name: "options-page", command: "RFS_TEST_MOUNT=cache=page make twin SEEDS=20"},
			{name: "options-none", command: "RFS_TEST_MOUNT=cache=none make twin SEEDS=20"},
			{name: "s3", command: "make test-s3"},
			{name: "fresh-root-quick", command: "make test-fresh WHO=root " + allButSlow},
			{name: "fresh-root-slow", command: "make test-fresh WHO=root PKG=slow"},
			{name: "fresh-user-quick", command: "make test-fresh WHO=user " + allButSlow},
			{name: "fresh-user-slow", command: "make test-fresh WHO=user PKG=slow"},
			{name: "packages-install", command: "make test-packages ONLY=install"},
		},
		withGuests(part{name: "packages-arm64", command: "make test-packages ONLY=arm64"}),
		numbered(2, lastRelease, part{name: "packages", command: "make test-packages ONLY={n}"}),
		[]part{
			{name: "planted-bugs", command: sim + "SIMFLAGS='-run TestSeeds/planted'"},
			{name: "planted-losses-1", command: sim + "SIMFLAGS='-run TestSeeds/relapse_[a-f]'"},
			{name: "planted-losses-2", command: sim + "SIMFLAGS='-run TestSeeds/relapse_[g-z]'"},
			{name: "search-wide", command: "go test -count 1 -v -timeout 30m ./server/internal/explore -run Wide -wide"},
			{name: "twin", command: "make twin SEEDS=25 FIRST={seed}", rounds: 20},
			{name: "twin-upgrades", command: "make twin SEEDS=20 FIRST={seed} TWINFLAGS=-upgrades", rounds: 4},
			{name: "twin-kills", command: "make twin SEEDS=20 FIRST={seed} TWINFLAGS=-kills", rounds: 4},
			{name: "sim-hunt", command: sim + "SEEDS=200 FIRST={seed} SIMFLAGS='-run TestSeeds/hunt'", rounds: 20},
			{name: "sim-today", command: sim + "SEEDS=50 FIRST={seed} SIMFLAGS='-run TestSeeds/today'", rounds: 20},
		},
		numbered(1, lastRelease, part{name: "sim-release", rounds: 5, // an eighth of SEEDS upgrade a release
			command: "make sim RELEASES={n} SEEDS=200 FIRST={seed} SIMFLAGS='-run TestSeeds/release'"}),
		numbered(1, 5, part{name: "seeds", command: "make test-seeds RDMA= SHARE={n}/5 SEED={seed}", rounds: 1}),
		numbered(1, 2, part{name: "fuzz", command: "make fuzz FUZZ=10s SHARE={n}/2", rounds: 1}),
	)
}

// withGuests leaves a part out where the rig says that it has no guests.
func withGuests(p part) []part {
	var no *exec.ExitError
	if errors.As(exec.Command("scripts/rig/has-guests.sh").Run(), &no) {
		return nil
	}
	return []part{p}
}

// numbered returns a copy of p for each number from first to last, which replaces {n} in its command.
func numbered(first, last int, p part) (parts []part) {
	for n := first; n <= last; n++ {
		command := strings.ReplaceAll(p.command, "{n}", strconv.Itoa(n))
		parts = append(parts, part{fmt.Sprint(p.name, "-", n), command, p.rounds})
	}
	return parts
}
