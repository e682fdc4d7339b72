package reference

import (
	"encoding/json"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// A graph is a panel of the dashboard.
type graph struct{ title, unit, query, legend, help string }

const (
	interval = "[$__rate_interval]"
	// named adds the label name to series of targets.
	named = " * on (target) group_left (name) max by (target, name) (rfs_target_info)"
)

// firstRow has the panels that an admin looks at first. All others are made from the table of metrics.
var firstRow = []graph{
	{"Problems", "short", "max by (severity) (rfs_problems)", "{{severity}}", "`rfs status` names them, with their remedies."},
	{"Throughput of programs", "Bps", `sum by (op) (rate(rfs_job_bytes_total{op=~"read|write"}` + interval + "))", "{{op}}", "Of all mounts."},
	{"Requests of programs", "ops", "topk(8, sum by (op) (rate(rfs_job_requests_total" + interval + ")))", "{{op}}", "The most frequent operations."},
	{"Load by job", "short", "topk(10, sum by (exported_job) (rate(rfs_job_seconds_total" + interval + ")))", "{{exported_job}}", "Requests under way."},
	{"Slowest targets", "s", `topk(10, histogram_quantile(0.99, sum by (le, target) (rate(rfs_request_seconds_bucket{side="server",op=~"prepare|read"}` + interval + ")))" + named + ")", "{{name}}",
		"The 99th percentile of reads and writes."},
	{"Fullest targets", "percentunit", `topk(10, sum by (target) (rfs_target_bytes{kind="used"}) / sum by (target) (rfs_target_bytes{kind="capacity"})` + named + ")", "{{name}}", "A full target refuses writes."},
}

// rows has the title of each further row, and the beginnings of its metrics' names.
var rows = [][2]string{
	{"Jobs and quotas", "job|way|quota"},
	{"Protection", "problem|pool|degraded|rebuild|balance|resync|repair|scrub|crc|stripe|store|freed|quarantine"},
	{"Targets", "target"},
	{"Metadata", "raft|meta"},
	{"Further metadata groups", "group"},
	{"Requests and transport", "request|retries|transport|arena"},
	{"RDMA", "rdma|roce"},
	{"Mounts with the option metrics", "client|session|mount|ring|cache"},
}

// graphOf returns the panel of a metric: its 20 highest series.
func graphOf(m metric) graph {
	g := graph{title: strings.ReplaceAll(strings.TrimSuffix(strings.TrimPrefix(m.name, "rfs_"), "_total"), "_", " "), unit: "short", help: m.name + ": " + m.help}
	labels := slices.Clone(m.labels)
	if i := slices.Index(labels, "job"); i >= 0 { // Prometheus has a label of that name, and renames this one
		labels[i] = "exported_job"
	}
	if len(labels) == 0 {
		labels = []string{"instance"}
	}
	by := strings.Join(labels, ", ")
	g.legend = "{{" + strings.Join(labels, "}} {{") + "}}"
	switch bytes := strings.Contains(m.name, "_bytes"); {
	case m.kind == "histogram":
		g.title, g.unit, g.query = g.title+", 99th percentile", "s", fmt.Sprintf("histogram_quantile(0.99, sum by (le, %s) (rate(%s_bucket%s)))", by, m.name, interval)
	case m.kind == "counter":
		g.title, g.query = g.title+" a second", fmt.Sprintf("sum by (%s) (rate(%s%s))", by, m.name, interval)
		if bytes {
			g.unit = "Bps"
		}
	default:
		g.query = fmt.Sprintf("max by (%s) (%s)", by, m.name)
		if bytes {
			g.unit = "bytes"
		} else if strings.HasSuffix(m.name, "_seconds_left") {
			g.unit = "s"
		}
	}
	g.query = "topk(20, " + g.query + ")"
	return g
}

type object = map[string]any

// layout places the panels of a dashboard, three in a line.
type layout struct {
	panels []object
	id, y  int
}

func (l *layout) addRow(title string, graphs []graph, collapsed bool) {
	const width, height = 8, 8
	source := object{"type": "prometheus", "uid": "${datasource}"}
	l.id++
	row := object{"id": l.id, "type": "row", "title": title, "collapsed": collapsed, "gridPos": object{"x": 0, "y": l.y, "w": 3 * width, "h": 1}, "panels": []object{}}
	var panels []object
	for i, g := range graphs {
		l.id++
		panels = append(panels, object{
			"id": l.id, "type": "timeseries", "title": g.title, "description": g.help, "datasource": source,
			"gridPos":     object{"x": i % 3 * width, "y": l.y + 1 + i/3*height, "w": width, "h": height},
			"fieldConfig": object{"defaults": object{"unit": g.unit, "min": 0}, "overrides": []object{}},
			"targets":     []object{{"refId": "A", "expr": g.query, "legendFormat": g.legend, "datasource": source}},
		})
	}
	if l.panels, l.y = append(l.panels, row), l.y+1; collapsed {
		row["panels"] = panels
	} else {
		l.panels, l.y = append(l.panels, panels...), l.y+(len(graphs)+2)/3*height
	}
}

func TestReferenceOfDashboard(t *testing.T) {
	left := declaredMetrics(t)
	for _, g := range firstRow {
		for _, name := range regexp.MustCompile(`rfs_\w+`).FindAllString(g.query, -1) {
			if !slices.ContainsFunc(left, func(m metric) bool { return m.name == strings.TrimSuffix(name, "_bucket") }) {
				t.Errorf("%s: there is no metric %s", g.title, name)
			}
		}
	}
	var l layout
	l.addRow("Overview", firstRow, false)
	for _, row := range rows {
		var graphs []graph
		belongs := regexp.MustCompile("^rfs_(" + row[1] + ")")
		left = slices.DeleteFunc(left, func(m metric) bool {
			if belongs.MatchString(m.name) && m.name != "rfs_target_info" {
				graphs = append(graphs, graphOf(m))
			}
			return belongs.MatchString(m.name)
		})
		l.addRow(row[0], graphs, true)
	}
	for _, m := range left {
		t.Errorf("no row of the dashboard takes %s", m.name)
	}
	text, err := json.MarshalIndent(object{
		"uid": "rfs", "title": "rfs", "description": "Generated by `" + generate + "`.", "tags": []string{"rfs"}, "schemaVersion": 39,
		"time": object{"from": "now-6h", "to": "now"}, "refresh": "1m", "graphTooltip": 1, "panels": l.panels,
		"templating": object{"list": []object{{"name": "datasource", "label": "Prometheus", "type": "datasource", "query": "prometheus"}}},
	}, "", " ")
	if err != nil {
		t.Fatal(err)
	}
	CheckFile(t, "examples/grafana/rfs.json", string(text)+"\n")
}
