package twin

// column reads bytes that are one stride apart, while another program changes those that the client has fetched ahead.
func (g *generator) column() {
	const rows = 20
	f, stride, who := g.newName(g.dir(), "c"), 16<<10+g.IntN(8<<10), g.anyone()
	g.add("putsync", f, rows*stride, g.next())
	g.add("open", "column", f, pick(g, "r", "rw"))
	changed := 4 + g.IntN(rows-4)
	for row := range rows {
		if row == changed {
			g.addFor(who, "open", "x", f, "w")
			g.addFor(who, "pwrite", "x", row*stride, stride+50, g.next())
			g.addFor(who, "close", "x")
		}
		g.add("pread", "column", row*stride, 100)
	}
	g.add("close", "column")
}
