package session

import (
	"context"

	"rfs/raftmeta/metapb"
)

// Stock returns the settings and the size of the stock. It takes a member's key.
func (c *Client) Stock(ctx context.Context) (*metapb.Stock, error) {
	rep, err := c.service.Query(ctx, &metapb.Query{Op: &metapb.Query_GetStock{GetStock: &metapb.GetStock{}}}, 64<<10)
	return rep.GetStock(), failed(err, "get the stock")
}

// SetStock changes the settings of the stock. It takes a member's key.
func (c *Client) SetStock(ctx context.Context, op *metapb.SetStock) error {
	_, err := c.afterBacklog(ctx, &metapb.Command{Op: &metapb.Command_SetStock{SetStock: op}})
	return failed(err, "set the stock")
}
