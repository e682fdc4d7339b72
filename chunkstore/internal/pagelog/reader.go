package pagelog

import (
	"hash/crc32"
	"slices"
)

// A Source is a file to read.
type Source struct {
	Size int64
	// Read fills p, a part of Buffer, from the file. Unreadable pages must read as zeros.
	Read   func(p []byte, off int64) error
	Buffer []byte // whole pages
}

// A Summary describes the pages of one generation.
type Summary struct {
	Found bool   // there is at least one page, if only after the end
	Pages uint32 // the sequence ends before this page
	Lost  int    // so many pages before the end are damaged
}

// each calls f for each intact page of the given generation or a later one.
func (src Source) each(least uint32, f func(page []byte) error) error {
	size := src.Size - src.Size%PageSize
	for off := int64(0); off < size; {
		p := src.Buffer[:min(int64(len(src.Buffer)), size-off)]
		if err := src.Read(p, off); err != nil {
			return err
		}
		for page := range slices.Chunk(p, PageSize) {
			if le.Uint32(page[atGeneration:]) >= least && intact(page, uint32(off/PageSize)) {
				if err := f(page); err != nil {
					return err
				}
			}
			off += PageSize
		}
	}
	return nil
}

func intact(page []byte, number uint32) bool {
	end, first := le.Uint16(page[atEnd:]), le.Uint16(page[atFirst:])
	return le.Uint32(page[atNumber:]) == number && le.Uint32(page[atFlushed:]) <= number &&
		atData <= end && end <= PageSize && (first == 0 || atData <= first && first < end) &&
		le.Uint32(page) == crc32.Checksum(page[atGeneration:], castagnoli)
}

// Newest returns the highest generation in the file, or 0.
func (src Source) Newest() (generation uint32, err error) {
	err = src.each(1, func(page []byte) error {
		generation = max(generation, le.Uint32(page[atGeneration:]))
		return nil
	})
	return generation, err
}

// Entries calls f for each entry of a generation, in order. The entry is valid only during the call.
func (src Source) Entries(generation uint32, f func(entry []byte) error) (Summary, error) {
	r := reader{yield: f}
	err := src.each(generation, func(page []byte) error {
		if le.Uint32(page[atGeneration:]) != generation {
			return nil
		}
		r.Found = true
		return r.add(page)
	})
	return r.Summary, err
}

// A reader joins pages into entries.
type reader struct {
	Summary
	yield   func(entry []byte) error
	waiting [][]byte // the pages after a missing one, until some page says that it had been flushed
	data    []byte   // the start of an entry that continues in the next page
	adrift  bool     // the start of the current entry is lost
}

func (r *reader) add(page []byte) error {
	if le.Uint32(page[atNumber:]) == r.Pages {
		return r.consume(page)
	}
	r.waiting = append(r.waiting, slices.Clone(page))
	for len(r.waiting) > 0 {
		switch next := r.waiting[0]; {
		case le.Uint32(next[atNumber:]) == r.Pages:
			r.waiting = r.waiting[1:]
			if err := r.consume(next); err != nil {
				return err
			}
		case r.Pages < le.Uint32(page[atFlushed:]):
			r.Pages, r.Lost, r.data, r.adrift = r.Pages+1, r.Lost+1, r.data[:0], true
		default:
			return nil
		}
	}
	return nil
}

// consume yields the entries that end in the next page.
func (r *reader) consume(page []byte) error {
	r.Pages++
	start := uint16(atData)
	if r.adrift {
		if start = le.Uint16(page[atFirst:]); start == 0 {
			return nil
		}
		r.adrift = false
	}
	r.data = append(r.data, page[start:le.Uint16(page[atEnd:])]...)
	rest := r.data
	for len(rest) >= 4 && int(le.Uint32(rest)) <= len(rest)-4 {
		end := 4 + int(le.Uint32(rest))
		if err := r.yield(rest[4:end:end]); err != nil {
			return err
		}
		rest = rest[end:]
	}
	r.data = r.data[:copy(r.data, rest)]
	return nil
}
