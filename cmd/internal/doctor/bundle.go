package doctor

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"errors"
	"fmt"
	"os"
	"time"

	"rfs/internal/cli"
)

// Bundle writes the checks, the status and all facts into a new .tar.gz that only its owner may read.
func (f *Facts) Bundle(path string) error {
	var checks, status, facts, all bytes.Buffer
	Show(&checks, f.Checks())
	if f.Status != nil {
		f.Status.Show(&status)
	}
	err := cli.JSON(&facts, f)
	zip := gzip.NewWriter(&all)
	archive := tar.NewWriter(zip)
	add := func(name string, text *bytes.Buffer) {
		err = errors.Join(err, archive.WriteHeader(&tar.Header{Name: "rfs-doctor/" + name, Mode: 0o644, Size: int64(text.Len()), ModTime: time.Now()}))
		_, failed := text.WriteTo(archive)
		err = errors.Join(err, failed)
	}
	add("checks.txt", &checks)
	add("status.txt", &status)
	add("facts.json", &facts)
	if err := errors.Join(err, archive.Close(), zip.Close()); err != nil {
		return err
	}
	out, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return fmt.Errorf("--bundle: %w: choose a new name in a directory that you may write", err)
	}
	_, err = all.WriteTo(out)
	if err = errors.Join(err, out.Close()); err != nil {
		return errors.Join(err, os.Remove(path))
	}
	return nil
}
