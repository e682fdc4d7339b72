package node

import (
	"io"
	"log/slog"

	"rfs/internal/config"
)

// NewLogger returns a logger that writes to w. Log entries of a request carry its trace id, which is the same on the
// client, the targets and the metadata service.
func NewLogger(w io.Writer, cfg config.Log) *slog.Logger {
	var level slog.LevelVar
	_ = level.UnmarshalText([]byte(cfg.Level)) // on error the level stays "info"
	return NewLoggerAt(w, cfg, &level)
}

// NewLoggerAt is NewLogger with a level that can change later.
func NewLoggerAt(w io.Writer, cfg config.Log, level slog.Leveler) *slog.Logger {
	o := &slog.HandlerOptions{Level: level}
	var h slog.Handler = slog.NewTextHandler(w, o)
	if cfg.Format == "json" {
		h = slog.NewJSONHandler(w, o)
	}
	return slog.New(newLimited(h))
}
