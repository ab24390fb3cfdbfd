package cli

import "golang.org/x/sys/windows"

// terminalPath is the input of the console, also if standard input is redirected (Microsoft Learn, "Console Handles").
const terminalPath = "CONIN$"

// enableEscapes makes a console interpret the escape sequences of an output stream, which it would otherwise print
// (Microsoft Learn, "Console Virtual Terminal Sequences"). It leaves any other stream alone.
func enableEscapes(stream any) (restore func()) {
	var mode uint32
	f, ok := stream.(interface{ Fd() uintptr })
	if !ok || windows.GetConsoleMode(windows.Handle(f.Fd()), &mode) != nil {
		return func() {}
	}
	// Only a legacy console refuses the mode, and NO_COLOR helps there.
	set := func(mode uint32) { _ = windows.SetConsoleMode(windows.Handle(f.Fd()), mode) }
	set(mode | windows.ENABLE_PROCESSED_OUTPUT | windows.ENABLE_VIRTUAL_TERMINAL_PROCESSING)
	return func() { set(mode) }
}
