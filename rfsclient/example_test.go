package rfsclient_test

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log"
	"os"
	"sync"

	"rfs/rfsclient"
)

// A checkpoint gets its name only when it is complete and durable.
func Example() {
	c, err := rfsclient.Open(os.Getenv("RFS_CONFIG")) // such as /etc/rfs/client.toml
	if err != nil {
		log.Fatal(err)
	}
	if err := c.MkdirAll("/run7", 0o755); err != nil {
		log.Fatal(err)
	}
	f, err := c.Create("/run7/checkpoint.tmp")
	if err != nil {
		log.Fatal(err)
	}
	_, err = fmt.Fprintln(f, "step 1000")
	if err := errors.Join(err, f.Sync(), f.Close()); err != nil {
		log.Fatal(err)
	}
	if err := c.Rename("/run7/checkpoint.tmp", "/run7/checkpoint"); err != nil {
		log.Fatal(err)
	}

	text, err := fs.ReadFile(c.FS(), "run7/checkpoint")
	if err := errors.Join(err, c.Close()); err != nil {
		log.Fatal(err)
	}
	fmt.Printf("%s", text)
	// Output: step 1000
}

// Goroutines write the parts of one file at once.
func ExampleFile_WriteAt() {
	c, err := rfsclient.Open(os.Getenv("RFS_CONFIG"))
	if err != nil {
		log.Fatal(err)
	}
	defer c.Close()
	f, err := c.Create("/ranks")
	if err != nil {
		log.Fatal(err)
	}
	defer f.Close()

	const record = 7
	var ranks sync.WaitGroup
	for rank := range int64(3) {
		ranks.Go(func() {
			if _, err := f.WriteAt(fmt.Appendf(nil, "rank %d\n", rank), rank*record); err != nil {
				log.Fatal(err)
			}
		})
	}
	ranks.Wait()
	if _, err := io.Copy(os.Stdout, io.NewSectionReader(f, record, 2*record)); err != nil {
		log.Fatal(err)
	}
	// Output:
	// rank 1
	// rank 2
}

func ExampleClient_FS() {
	c, err := rfsclient.Open(os.Getenv("RFS_CONFIG"))
	if err != nil {
		log.Fatal(err)
	}
	defer c.Close()
	if err := errors.Join(c.MkdirAll("/images/train", 0o755), c.MkdirAll("/images/test", 0o755)); err != nil {
		log.Fatal(err)
	}

	err = fs.WalkDir(c.FS(), "images", func(path string, _ fs.DirEntry, err error) error {
		fmt.Println(path)
		return err
	})
	if err != nil {
		log.Fatal(err)
	}
	_, err = fs.Stat(c.FS(), "images/labels")
	fmt.Println(err, errors.Is(err, fs.ErrNotExist))
	// Output:
	// images
	// images/test
	// images/train
	// stat images/labels: no such file or directory true
}

// One call reads records from many places of a file on a mount.
func ExampleRing() {
	dir, err := os.MkdirTemp(os.Getenv("SCRATCH"), "records") // on a mount of rfs; elsewhere the same calls use pread and pwrite
	if err != nil {
		log.Fatal(err)
	}
	defer os.RemoveAll(dir)
	r, err := rfsclient.OpenRing(dir)
	if err != nil {
		log.Fatal(err)
	}
	defer r.Close()
	f, err := os.Create(dir + "/fruit")
	if err != nil {
		log.Fatal(err)
	}
	defer f.Close()
	if _, err := r.WriteAt(f, []byte("apple lemon mango peach "), 0); err != nil {
		log.Fatal(err)
	}

	const record = 6
	picks := []int64{3, 0, 2}
	buf, batch := r.Alloc(len(picks)*record), make([]rfsclient.IO, len(picks))
	for i, n := range picks {
		batch[i] = rfsclient.IO{File: f, Buf: buf[i*record:][:record], Offset: n * record}
	}
	if err := r.Batch(batch); err != nil {
		log.Fatal(err)
	}
	fmt.Printf("%s\n", buf)
	// Output: peach apple mango
}
