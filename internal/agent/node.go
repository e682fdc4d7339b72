package agent

import (
	"context"
	"encoding/json"
	"io"
	"os"
)

// NodeName returns the name of the node on which an agent runs, given the arguments that follow its Launch.Argv.
// srun passes the name in the environment, and all other launchers as an argument.
func NodeName(args []string) string {
	if len(args) > 0 {
		return args[0]
	}
	return os.Getenv("SLURMD_NODENAME")
}

// ReadOrders decodes an agent's input and sends the orders to a channel. It returns when the input ends or is garbled,
// or when ctx ends while an order waits to be received. The agent must then clean up and exit.
func ReadOrders[O any](ctx context.Context, in io.Reader, orders chan<- O) {
	for d := json.NewDecoder(in); ctx.Err() == nil; {
		var o O
		if d.Decode(&o) != nil {
			return
		}
		select {
		case orders <- o:
		case <-ctx.Done():
		}
	}
}
