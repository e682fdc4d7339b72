package cli

import (
	"fmt"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
)

// refuseRepeats makes it an error to give two values to a flag that holds one, in c and all commands below it. The
// parser itself would drop the first value without a word. Flags that collect a list can be repeated.
func refuseRepeats(c *cobra.Command) {
	guard := func(f *pflag.Flag) {
		switch f.Value.(type) {
		case pflag.SliceValue, *single:
			return
		}
		f.Value = &single{Value: f.Value}
		if f.DefValue == "0s" { // the help omits a default of zero, which it recognizes in this form only
			f.DefValue = "0"
		}
	}
	c.Flags().VisitAll(guard)
	c.PersistentFlags().VisitAll(guard)
	for _, sub := range c.Commands() {
		refuseRepeats(sub)
	}
}

// A single is the value of a flag that holds one value.
type single struct {
	pflag.Value
	given bool
	text  string
}

func (s *single) Set(text string) error {
	if s.given && text != s.text {
		return fmt.Errorf("the flag is given twice, first as %q: it takes one value", s.text)
	}
	s.given, s.text = true, text
	return s.Value.Set(text)
}
