package main

import (
	_ "embed"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"
)

// The plot shows the rates of plottedPage as multiples of the peers' rates.
const (
	plottedPage = "docs/admin/performance.md"
	plotFile    = "docs/images/performance.png"
)

// plottedColumns names the column of rfs, and then those of the peers in the order of plot.gp.
var plottedColumns = []string{"rfs 4+2", "MooseFS x3", "GlusterFS 4+2"}

//go:embed plot.gp
var plotScript string

// plot runs gnuplot to draw plotFile from the current tables of plottedPage.
func plot() error {
	page, err := os.ReadFile(plottedPage)
	if err != nil {
		return err
	}
	cmd := exec.Command("gnuplot")
	cmd.Stdin = strings.NewReader("$ratios << END\n" + ratios(string(page)) + "END\n" + plotScript)
	cmd.Stderr = os.Stderr
	picture, err := cmd.Output()
	if err != nil {
		return fmt.Errorf("drawing %s with gnuplot: %w", plotFile, err)
	}
	return os.WriteFile(plotFile, picture, 0o644)
}

// ratios returns a line for each job of rfs in a page: its name in quotes, and its rate divided by that of each peer.
// A peer without a rate gives NaN, for which gnuplot draws nothing.
func ratios(page string) string {
	var lines strings.Builder
	for _, m := range figure.FindAllStringSubmatch(page, -1) {
		rows := strings.Split(strings.TrimSpace(m[2]), "\n")
		header := strings.Split(rows[0], "|")
		for _, row := range rows[1:] {
			cells := strings.Split(row, "|")
			own, ok := rateIn(header, cells, plottedColumns[0])
			if !ok {
				continue
			}
			fmt.Fprintf(&lines, "%q", strings.TrimSpace(cells[1]))
			for _, column := range plottedColumns[1:] {
				if peer, ok := rateIn(header, cells, column); ok {
					fmt.Fprintf(&lines, " %.2f", own/peer)
				} else {
					lines.WriteString(" NaN")
				}
			}
			lines.WriteString("\n")
		}
	}
	return lines.String()
}

// rateIn returns the number with which a row's cell in the named column begins.
func rateIn(header, cells []string, column string) (_ float64, ok bool) {
	i := slices.Index(header, " "+column+" ")
	if i < 0 {
		return 0, false
	}
	number, _, _ := strings.Cut(strings.TrimSpace(cells[i]), " ")
	rate, err := strconv.ParseFloat(number, 64)
	return rate, err == nil && rate > 0
}
