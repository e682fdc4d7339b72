version: "2"
run:
  timeout: 60m # with empty caches, loading compiles every package and its tests
linters:
  default: standard # errcheck, govet, ineffassign, staticcheck, unused
  enable:
    - asasalint
    - bidichk
    - bodyclose
    - copyloopvar
    - durationcheck
    - errorlint
    - gocheckcompilerdirectives
    - gomoddirectives
    - makezero
    - misspell
    - nilerr
    - nolintlint
    - reassign
    - unconvert
    - wastedassign
  settings:
    errcheck:
      # Closing what was only read, and writing to what only a person reads, lose nothing.
      exclude-functions:
        - (io.Closer).Close
        - (*os.File).Close
        - (net.Conn).Close
        - (net.Listener).Close
        - fmt.Fprint
        - fmt.Fprintf
        - fmt.Fprintln
        - os.Remove
        - os.RemoveAll
    staticcheck:
      checks: ["all", "-ST1000", "-ST1003", "-ST1016", "-ST1020", "-ST1021", "-ST1022", "-QF*"] # the defaults, but for matters of taste
    gomoddirectives:
      replace-local: true # s3/ is built with the rfs beside it
    nolintlint:
      require-explanation: true
      require-specific: true
  exclusions:
    generated: disable
    rules:
      # Generated code has to pass go vet, but keeps the style of its generator.
      - path: \.pb\.go$
        linters: [errcheck, misspell, staticcheck, unconvert, unused]
      # A test that overlooks an error fails at what follows from it.
      - path: (_test\.go|test/[a-z]+\.go)$
        linters: [errcheck, errorlint, makezero, nilerr]
    presets:
      - comments
      - std-error-handling
formatters:
  enable:
    - gofmt
  exclusions:
    generated: strict
