package session

import (
	"context"
	"fmt"

	"rfs"
	"rfs/placement"
	"rfs/raftmeta/metapb"
)

// Stock returns the settings and the size of the stock. It requires a member's key.
func (c *Client) Stock(ctx context.Context) (*metapb.Stock, error) {
	if err := c.hasStock(ctx); err != nil {
		return nil, err
	}
	rep, err := c.service.Query(ctx, &metapb.Query{Op: &metapb.Query_GetStock{GetStock: &metapb.GetStock{}}}, 64<<10)
	return rep.GetStock(), failed(err, "get the stock")
}

// SetStock changes the settings of the stock. It requires a member's key.
func (c *Client) SetStock(ctx context.Context, op *metapb.SetStock) error {
	if err := c.hasStock(ctx); err != nil {
		return err
	}
	_, err := c.afterBacklog(ctx, &metapb.Command{Op: &metapb.Command_SetStock{SetStock: op}})
	return failed(err, "set the stock")
}

// hasStock returns an error if the cluster is too old for a stock. Old replicas could not give a useful error
// themselves.
func (c *Client) hasStock(ctx context.Context) error {
	m, err := c.Map(ctx, 0)
	if err == nil && !m.Has(placement.Version6) {
		err = fmt.Errorf("there is a stock from cluster version 6 on (rfs cluster upgrade): %w", rfs.ErrUnsupported)
	}
	return err
}
