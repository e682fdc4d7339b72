package config

import (
	"fmt"

	"github.com/pelletier/go-toml/v2/unstable"
)

const (
	maxText  = 256 << 10 // bytes of a configuration or a key file
	maxPEM   = 4 << 20   // bytes of a file with certificates; a system's bundle of all authorities has about 200 KiB
	maxItems = 5000      // keys and values in a file; decoding time is quadratic in their number
	maxShown = 20        // unknown keys that an error names
	maxName  = 100       // bytes of a key that an error message quotes
)

// checkItems refuses a text with more than maxItems keys and values. It leaves errors of syntax to the decoder.
func checkItems(text []byte) error {
	var p unstable.Parser
	p.Reset(text)
	for n := 0; p.NextExpression(); {
		if n += items(p.Expression()); n > maxItems {
			return fmt.Errorf("more than %d keys and values: is it the right file?", maxItems)
		}
	}
	return nil
}

func items(node *unstable.Node) (n int) {
	if node.Kind != unstable.KeyValue {
		n = 1
	}
	for children := node.Children(); children.Next(); {
		n += items(children.Node())
	}
	return n
}
