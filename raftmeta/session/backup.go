package session

import (
	"context"
	"encoding/binary"
	"fmt"
	"io"

	"rfs/internal/base/random"
	"rfs/raftmeta/codec"
	"rfs/raftmeta/metapb"
	"rfs/transport/wire"
)

// Backup writes the state of the metadata service to w, as of one moment, while the service goes on. It returns the
// number of keys and bytes. progress, if it is not nil, is called with the bytes so far.
func (c *Client) Backup(ctx context.Context, w io.Writer, progress func(bytes int64)) (keys uint64, bytes int64, err error) {
	n, err := fmt.Fprintf(w, "%s%d\n", codec.BackupMagic, codec.BackupVersion)
	if err != nil {
		return 0, 0, err
	}
	bytes = int64(n)
	op := &metapb.Backup{Id: random.Uint64() | 1}
	for eof := false; !eof; op.Seq++ {
		rep := new(metapb.Response)
		req := &metapb.AdminRequest{Cluster: c.clusterBytes(), Kind: &metapb.AdminRequest_Backup{Backup: op}}
		patient, cancel := context.WithTimeout(ctx, codec.BackupIdle)
		err := c.service.Do(patient, wire.OpAdmin, req, rep, codec.ChunkSize+4096)
		cancel()
		if err != nil {
			return keys, bytes, fmt.Errorf("backup of the metadata: %w", err)
		}
		body := rep.GetValue()
		eof = rep.GetEof()
		if err := codec.Pairs(body, func(_, _ []byte) error { keys++; return nil }); err != nil {
			return keys, bytes, fmt.Errorf("backup of the metadata: %w", err)
		}
		head := binary.LittleEndian.AppendUint32(nil, uint32(len(body)))
		head = binary.LittleEndian.AppendUint32(head, codec.Checksum(body))
		if _, err := w.Write(append(head, body...)); err != nil {
			return keys, bytes, err
		}
		if bytes += int64(len(head) + len(body)); progress != nil {
			progress(bytes)
		}
	}
	end := binary.LittleEndian.AppendUint64(make([]byte, 8), keys)
	_, err = w.Write(end)
	return keys, bytes + int64(len(end)), err
}
