package handover

import (
	"errors"
	"flag"
	"io"
	"net"
	"os"
	"reflect"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

var update = flag.Bool("update", false, "write the golden bytes of a format that is not released")

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func pair(t *testing.T) (a, b *net.UnixConn) {
	a, file, err := Pair()
	check(t, err)
	c, err := net.FileConn(file)
	check(t, errors.Join(err, file.Close()))
	t.Cleanup(func() { a.Close(); c.Close() })
	return a, c.(*net.UnixConn)
}

// fill sets all fields, so that a renamed or retyped one shows.
func fill(v reflect.Value) reflect.Value {
	switch kind := v.Kind(); {
	case v.Type() == reflect.TypeFor[time.Time]():
		v.Set(reflect.ValueOf(time.Unix(7, 0).UTC()))
	case v.CanInt():
		v.SetInt(7)
	case v.CanUint():
		v.SetUint(7)
	case kind == reflect.Bool:
		v.SetBool(true)
	case kind == reflect.String:
		v.SetString("seven")
	case kind == reflect.Pointer:
		v.Set(filled(v.Type().Elem()).Addr())
	case kind == reflect.Slice:
		v.Set(reflect.Append(v, filled(v.Type().Elem())))
	case kind == reflect.Array:
		fill(v.Index(0))
	case kind == reflect.Map:
		v.Set(reflect.MakeMap(v.Type()))
		v.SetMapIndex(filled(v.Type().Key()), filled(v.Type().Elem()))
	default:
		for _, field := range v.Fields() {
			fill(field)
		}
	}
	return v
}

func filled(t reflect.Type) reflect.Value { return fill(reflect.New(t).Elem()) }

func TestGoldenMessages(t *testing.T) {
	const path = "testdata/format1"
	all := []any{new(Upgrade), new(Offer), new(State), new(Requests), new(Answer)}
	want := func(m any) any { return filled(reflect.TypeOf(m)).Interface() }
	a, b := pair(t)
	if *update {
		for _, m := range all {
			check(t, Send(t.Context(), b, want(m), nil))
		}
		check(t, b.CloseWrite())
		sent, err := io.ReadAll(a)
		check(t, errors.Join(err, os.WriteFile(path, sent, 0o644)))
	}
	golden, err := os.ReadFile(path)
	check(t, err)
	_, err = a.Write(golden)
	check(t, err)
	for _, m := range all {
		if _, err := Receive(t.Context(), b, m); err != nil || !reflect.DeepEqual(m, want(m)) {
			t.Errorf("%+v: %v", m, err)
		}
	}
	golden[7]++
	_, err = a.Write(golden)
	check(t, err)
	if _, err := Receive(t.Context(), b, all[0]); err == nil || !strings.Contains(err.Error(), "format 2") {
		t.Errorf("a newer format: %v", err)
	}
}

func TestManyDescriptors(t *testing.T) {
	a, b := pair(t)
	r, w, err := os.Pipe()
	check(t, err)
	defer r.Close()
	var sent Descriptors
	for range perByte {
		sent.AddConn(r)
	}
	offer := Offer{End: sent.AddConn(w)}
	check(t, errors.Join(Send(t.Context(), a, offer, sent), w.Close(), a.Close()))
	got, err := Receive(t.Context(), b, &offer)
	check(t, err)
	_, err = unix.Write(got.Get(offer.End), []byte("last"))
	check(t, err)
	for _, fd := range got {
		check(t, unix.Close(fd))
	}
	if text, err := io.ReadAll(r); string(text) != "last" {
		t.Errorf("%q, %v", text, err)
	}
	if _, err := Ask(t.Context(), b, offer, nil); !errors.Is(err, ErrGone) {
		t.Errorf("a closed peer: %v", err)
	}
}
