package twin

import (
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
)

// A Script is what programs do in one run.
type Script struct {
	Kind  string
	Steps []Step
}

// A Step is one line of a script.
type Step struct {
	Who  string // the program, or judge
	Call string
	Args []string
}

const (
	judge    = "-"
	programs = "abcAB"
	mounts   = 3
	gateways = 2
)

// A kind of script has a generator and a judge.
type kind struct {
	generate func(*generator)
	judge    func(*run, []Step) error
	steps    map[string]string // the judge's own steps, with the form of their arguments
}

var kinds = map[string]kind{
	"turns":    {generateTurns, (*run).byTurns, withSnapshots(map[string]string{"kill": "w"})},
	"away":     {generateAway, (*run).byTurns, withSnapshots(map[string]string{"kill": "w", "silence": "w"})},
	"cache":    {generateCache, (*run).byTurns, withSnapshots(cacheSteps)},
	"borders":  {generateBorders, (*run).byTurns, borderSteps},
	"together": {generateTogether, (*run).together, map[string]string{"kill": "wn", "crash": "wn"}},
	"quota":    {generateQuota, (*run).underQuota, map[string]string{"limit": "snn"}},
	"crash":    {generateCrash, (*run).untilCrash, withSnapshots(map[string]string{"settle": "", "kill": "wn", "crash": "wn"})},
	"power":    {generatePower, (*run).untilPowerCut, withSnapshots(map[string]string{"cut": "s"})},
}

// mix assigns a kind of script to each seed. Kinds that wait for a lease to expire are rare.
var mix = strings.Fields("turns together quota crash turns power turns crash together borders turns quota crash borders power turns together crash cache away")

// Generate returns the script of a seed. Without a kind the seed chooses that, too.
func Generate(seed uint64, kind string) (Script, error) {
	if kind == "" {
		kind = mix[seed%uint64(len(mix))]
	}
	if err := checkKind(kind); err != nil {
		return Script{}, err
	}
	g := &generator{Rand: rand.New(rand.NewPCG(seed, 0)), who: "a", dirs: []string{"."}, open: map[string][]string{}}
	kinds[kind].generate(g)
	return Script{kind, g.steps}, nil
}

func checkKind(kind string) error {
	if _, ok := kinds[kind]; !ok {
		return fmt.Errorf("no kind of script %q: there are %v", kind, slices.Sorted(maps.Keys(kinds)))
	}
	return nil
}

// Parse reads what Script.String wrote. It skips empty lines, and comments that begin with #.
func Parse(text string) (s Script, err error) {
	for i, line := range strings.Split(text, "\n") {
		line, _, _ = strings.Cut(line, "#")
		switch f := strings.Fields(line); {
		case len(f) == 0:
		case s.Kind == "":
			s.Kind = strings.Join(f, " ")
			err = checkKind(s.Kind)
		case len(f) == 1:
			err = errors.New("want a program and a call")
		default:
			s.Steps = append(s.Steps, Step{f[0], f[1], f[2:]})
			err = s.Steps[len(s.Steps)-1].check(kinds[s.Kind])
		}
		if err != nil {
			return s, fmt.Errorf("line %d: %w", i+1, err)
		}
	}
	return s, checkKind(s.Kind)
}

// check compares the arguments with their form, which has a letter for each: n is a number, w a program, p a path, s any word.
func (s Step) check(k kind) error {
	c, ok := calls[s.Call]
	form := c.form
	if s.Who == judge {
		form, ok = k.steps[s.Call]
	} else if !isProgram(s.Who) {
		return fmt.Errorf("no program %q: want a letter of %s", s.Who, programs)
	}
	if !ok {
		return fmt.Errorf("%s has no call %q", s.Who, s.Call)
	}
	if len(s.Args) != len(form) {
		return fmt.Errorf("%s takes %d arguments", s.Call, len(form))
	}
	for i, a := range s.Args {
		_, err := strconv.ParseInt(a, 0, 64)
		if form[i] == 'n' && err != nil || form[i] == 'w' && !isProgram(a) || form[i] == 'p' && (a[0] == '/' || strings.Contains(a, "..")) {
			return fmt.Errorf("argument %d of %s is %q: want %s", i+1, s.Call, a,
				map[byte]string{'n': "a number", 'w': "a program", 'p': "a path below the directory of the run"}[form[i]])
		}
	}
	return nil
}

func isProgram(who string) bool { return len(who) == 1 && strings.Contains(programs, who) }

// mountOf returns the number of the mount on which a program runs.
func mountOf(who string) int { return int(strings.ToLower(who)[0] - 'a') }

// program returns the program that executes the step or, for a kill or crash step, the victim.
func (s Step) program() string {
	if s.Who == judge {
		return s.Args[0]
	}
	return s.Who
}

// num returns an argument that is a number.
func (s Step) num(i int) int {
	n, _ := strconv.ParseInt(s.Args[i], 0, 64) // check has validated it
	return int(n)
}

func (s Step) String() string { return strings.Join(append([]string{s.Who, s.Call}, s.Args...), " ") }

func (s Script) String() string {
	lines := []string{s.Kind}
	for _, step := range s.Steps {
		lines = append(lines, step.String())
	}
	return strings.Join(lines, "\n") + "\n"
}

// Shrink returns a part of s that still fails. It drops ever shorter stretches of steps, as delta debugging does (Zeller and Hildebrandt, 2002).
func Shrink(s Script, fails func(Script) bool) Script {
	for n := (len(s.Steps) + 1) / 2; n > 0; {
		had := len(s.Steps)
		for end := had; end > 0; end -= n {
			less := Script{s.Kind, slices.Concat(s.Steps[:max(0, end-n)], s.Steps[end:])}
			if fails(less) {
				s = less
			}
		}
		if n > 1 || len(s.Steps) == had {
			n = min(n/2, len(s.Steps))
		}
	}
	return s
}
