package journal

import "strings"

// A block is a group of lines between two marker lines, in a file that other programs may also edit, such as
// /etc/hosts. The mark is the block's name, and appears in both marker lines:
//
//	# begin of MARK, written by kubeinit
//	the lines of the block
//	# end of MARK

func blockBegin(mark string) string { return "# begin of " + mark + ", written by kubeinit\n" }
func blockEnd(mark string) string   { return "# end of " + mark + "\n" }

// Block returns lines between the two marker lines of mark. It adds a missing final newline to lines.
func Block(mark, lines string) string {
	if lines != "" && !strings.HasSuffix(lines, "\n") {
		lines += "\n"
	}
	return blockBegin(mark) + lines + blockEnd(mark)
}

// FindBlock returns the block of mark in text, including the marker lines, or "" if text has no such block.
// If the end marker is missing, the block consists of its begin marker alone, so that the lines of other programs
// below the marker are never treated as kubeinit's.
func FindBlock(text, mark string) string {
	before, rest, found := cutLine(text, blockBegin(mark))
	if !found {
		return ""
	}
	_, after, ended := cutLine(rest, blockEnd(mark))
	if !ended {
		// At the end of text, the marker may lack its newline.
		return blockBegin(mark)[:min(len(blockBegin(mark)), len(text)-len(before))]
	}
	return text[len(before) : len(text)-len(after)]
}

// cutLine is like strings.Cut, but matches only a whole line. line ends in a newline, which the last line of text may
// lack.
func cutLine(text, line string) (before, after string, found bool) {
	for at := 0; at < len(text); {
		rest := text[at:]
		if strings.HasPrefix(rest, line) {
			return text[:at], rest[len(line):], true
		}
		if rest == strings.TrimSuffix(line, "\n") {
			return text[:at], "", true
		}
		next := strings.IndexByte(rest, '\n')
		if next < 0 {
			break
		}
		at += next + 1
	}
	return text, "", false
}

// PutBlock replaces the block of mark in text with block, which is a result of Block. If text has no such block,
// PutBlock appends block. An empty block removes the old block.
// glued reports that text lacked its final newline, and that PutBlock added a newline in front of the block.
func PutBlock(text, mark, block string) (out string, glued bool) {
	if old := FindBlock(text, mark); old != "" {
		at := BlockAt(text, mark)
		return text[:at] + block + text[at+len(old):], false
	}
	if block == "" {
		return text, false
	}
	if text != "" && !strings.HasSuffix(text, "\n") {
		return text + "\n" + block, true
	}
	return text + block, false
}

// BlockAt returns the offset at which the block of mark begins, or the length of text if text has no such block.
func BlockAt(text, mark string) int {
	before, _, _ := cutLine(text, blockBegin(mark))
	return len(before)
}
