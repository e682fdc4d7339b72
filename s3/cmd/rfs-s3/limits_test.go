package main

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"os"
	"slices"
	"testing"

	"github.com/aws/aws-sdk-go-v2/service/s3"

	"rfs/raftmeta/attr"
)

// inJob returns the story in the bucket of a new job.
func (s *story) inJob(name string) (*story, attr.JobSpace) {
	space, err := site.Admin().Meta.CreateJob(s.Context(), attr.JobSpec{Name: name, UID: ada, GID: ada})
	s.ok(err)
	s.Cleanup(func() { s.ok(second(site.Admin().Meta.EndJob(context.Background(), name, 0))) })
	return s.in("job-" + name), space
}

// A gateway gets a job's limit, and its part of a bandwidth, by the bytes that it reports. So these must count while a
// transfer lasts.
func TestBytesCountDuringATransfer(t *testing.T) {
	s, _ := newStory(t).inJob("long")
	const size = 32 << 20 // more than the sockets hold
	s.ok(os.WriteFile(site.mount+"/jobs/long/k", nil, 0o644))
	s.ok(os.Truncate(site.mount+"/jobs/long/k", size))
	down, err := s.GetObject(s.Context(), &s3.GetObjectInput{Bucket: &s.bucket, Key: new("k")})
	s.ok(err)
	defer down.Body.Close()

	signed, err := s3.NewPresignClient(s.Client).PresignPutObject(s.Context(), &s3.PutObjectInput{Bucket: &s.bucket, Key: new("new")})
	s.ok(err)
	body, sender := io.Pipe()
	defer sender.Close()
	up, err := http.NewRequestWithContext(s.Context(), http.MethodPut, signed.URL, body)
	s.ok(err)
	up.ContentLength = size
	go func() {
		if rep, err := direct.Do(up); err == nil {
			rep.Body.Close()
		}
	}()
	s.ok(second(sender.Write(make([]byte, 1<<20))))

	for _, op := range []string{"read", "write"} {
		s.eventually("the statistics have bytes of an unfinished "+op, func() bool {
			loads, err := site.Admin().Meta.TopJobs(s.Context(), 0)
			s.ok(err)
			return slices.ContainsFunc(loads, func(l attr.JobLoad) bool {
				return l.Job == "long" && l.Op == op && l.Bytes > 0 && l.Calls == 0
			})
		})
	}
}

// Small objects of all users share packs and commands, which no limit delays. Those of a limited job stay out.
func TestSmallObjectsUnderALimit(t *testing.T) {
	s, space := newStory(t).inJob("limited")
	meta, n := site.Admin().Meta, 0
	isPacked := func() bool {
		n++
		s.ok(s.put(fmt.Sprint(n), []byte("small")))
		a, err := meta.Lookup(s.Context(), space.Inode, fmt.Sprint(n))
		s.ok(err)
		return a.Place.Pack != 0
	}
	s.eventually("an object is in a pack", isPacked)
	s.ok(second(meta.LimitJob(s.Context(), "limited", new(int64(1000)), nil)))
	s.eventually("an object has commands of its own", func() bool { return !isPacked() })
	s.in("jobs").has(fmt.Sprint("limited/", n), []byte("small"))
}
