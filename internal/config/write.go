package config

import (
	"errors"
	"os"
	"path/filepath"
	"reflect"

	"github.com/pelletier/go-toml/v2"
)

// WriteClient writes DIR/client.toml and returns its path. It omits keys that have their default values, because older
// clients reject keys that they do not know.
func WriteClient(dir string, c Client) (string, error) {
	set, err := asTable(c)
	plain := DefaultClient()
	if !c.Transport.ArenaGrows { // write the key even at its default, or the arena would grow
		plain.Transport.Arena = Size{}
	}
	defaults, derr := asTable(plain)
	if err = errors.Join(err, derr); err != nil {
		return "", err
	}
	dropDefaults(set, defaults)
	b, err := toml.Marshal(set)
	if err != nil {
		return "", err
	}
	path := filepath.Join(dir, "client.toml")
	return path, os.WriteFile(path, b, 0o600)
}

func asTable(c Client) (table map[string]any, err error) {
	b, err := toml.Marshal(c)
	if err == nil {
		err = toml.Unmarshal(b, &table)
	}
	return table, err
}

// dropDefaults removes from table all keys and subtables that equal their defaults.
func dropDefaults(table, defaults map[string]any) {
	for key, value := range table {
		if reflect.DeepEqual(value, defaults[key]) {
			delete(table, key)
		} else if inner, ok := value.(map[string]any); ok {
			innerDefaults, _ := defaults[key].(map[string]any)
			dropDefaults(inner, innerDefaults)
		}
	}
}
