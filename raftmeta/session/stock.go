package session

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"rfs"
	"rfs/raftmeta/metapb"
)

// Stock returns the settings of the stock, and its size in all Raft groups. It requires a member's key.
func (c *Client) Stock(ctx context.Context) (*metapb.Stock, error) {
	if err := c.hasStock(ctx); err != nil {
		return nil, err
	}
	sum, err := c.groups.first.ownStock(ctx)
	if sum.GetSeveral() && err == nil {
		err = c.addFurtherStocks(ctx, sum)
	}
	if err != nil {
		return nil, failed(err, "get the stock")
	}
	return sum, nil
}

func (c *Client) ownStock(ctx context.Context) (*metapb.Stock, error) {
	rep, err := c.service.Query(ctx, &metapb.Query{Op: &metapb.Query_GetStock{GetStock: &metapb.GetStock{}}}, 64<<10)
	return rep.GetStock(), err
}

func (c *Client) addFurtherStocks(ctx context.Context, sum *metapb.Stock) error {
	groups, err := c.everyGroup(ctx)
	if err != nil {
		return err
	}
	for _, g := range groups[1:] {
		x, err := g.ownStock(ctx)
		if err != nil {
			return failed(err, "metadata group %d", g.number)
		}
		sum.Files, sum.Bytes = sum.Files+x.GetFiles(), sum.Bytes+x.GetBytes()
		for _, inGroup := range x.GetPublic() {
			if whole, err := c.wholePath(ctx, string(inGroup)); err == nil {
				sum.Public = append(sum.Public, []byte(whole))
			} else if !errors.Is(err, rfs.ErrStale) { // else it has just been removed
				return err
			}
		}
	}
	slices.SortFunc(sum.Public, bytes.Compare)
	return nil
}

// SetStock changes the settings of the stock. It requires a member's key. Further Raft groups have a new Keep within a
// second, or when they are back.
func (c *Client) SetStock(ctx context.Context, op *metapb.SetStock) error {
	if err := c.hasStock(ctx); err != nil {
		return err
	}
	parts, err := c.splitSetStock(ctx, op)
	for _, number := range slices.Sorted(maps.Keys(parts)) {
		var g *Client
		if err == nil {
			g, err = c.Group(ctx, number)
		}
		if err == nil {
			_, err = g.afterBacklog(ctx, &metapb.Command{Op: &metapb.Command_SetStock{SetStock: parts[number]}})
		}
	}
	return failed(err, "set the stock")
}

// splitSetStock returns the part of a command for each Raft group.
func (c *Client) splitSetStock(ctx context.Context, op *metapb.SetStock) (map[uint32]*metapb.SetStock, error) {
	parts := map[uint32]*metapb.SetStock{}
	if op.Keep != nil || len(op.GetPublic())+len(op.GetPrivate()) == 0 {
		parts[0] = &metapb.SetStock{Keep: op.Keep}
	}
	for i, dir := range slices.Concat(op.GetPublic(), op.GetPrivate()) {
		number, err := c.GroupOf(ctx, rfs.InodeID(dir))
		if err != nil {
			return nil, err
		}
		part := cmp.Or(parts[number], new(metapb.SetStock))
		if parts[number] = part; i < len(op.GetPublic()) {
			part.Public = append(part.Public, dir)
		} else {
			part.Private = append(part.Private, dir)
		}
	}
	return parts, nil
}

// hasStock returns an error if the cluster is too old for a stock. Old replicas could not give a useful error
// themselves.
func (c *Client) hasStock(ctx context.Context) error {
	m, err := c.Map(ctx, 0)
	if err == nil && !m.Has(withStock) {
		err = fmt.Errorf("there is a stock from cluster version 6 on (rfs cluster upgrade): %w", rfs.ErrUnsupported)
	}
	return err
}
