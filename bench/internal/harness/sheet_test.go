package harness

import (
	"encoding/json"
	"io"
	"math"
	"testing"
)

type testColumn struct {
	Clients int  `json:"clients"`
	Aged    bool `json:"aged,omitempty"`
}

func (testColumn) String() string { return "column" }

func TestFiguresAreFlatJSONWithoutUnknownValues(t *testing.T) {
	s := Sheet[testColumn]{Row: `a "load"`, Column: testColumn{Clients: 3}, Log: io.Discard}
	s.Add("unknown", math.NaN())
	s.Add("no divisor", math.Inf(1))
	s.Add("time, s", 1.5)
	got, err := json.Marshal(s.Figures)
	if want := `[{"row":"a \"load\"","figure":"time, s","clients":3,"value":1.5}]`; err != nil || string(got) != want {
		t.Errorf("got %s, %v; want %s", got, err, want)
	}
}
