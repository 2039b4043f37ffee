"""Tell from a file's path what it holds."""

import posixpath
import re

RUNNERS = frozenset(
    "pytest nose2 coverage tox nox jest vitest mocha ava tap jasmine karma playwright cypress nyc c8 rspec phpunit"  # noqa: SIM905
    " nextest bunfig busted".split()
)
"""Their settings count even where it is not apparent that the check runs them."""
LOCK = re.compile(r"(^|/)(go\.sum|[^/]*[.-]lock(\.json|\.yaml)?)\Z")
MANIFEST = re.compile(
    r"(^|/)(pyproject\.toml|setup\.cfg|tox\.ini|(package|composer|deno)\.json|Cargo\.toml|Pipfile|go\.mod"
    rf"|[^/]*requirements[^/]*\.(txt|in))\Z|{LOCK.pattern}"
)
"""Files of settings that also list dependencies."""
BUILD = re.compile(
    r"(^|/)(setup\.py|build\.(rs|zig|sbt|xml)|pom\.xml|CMakeLists\.txt|meson\.build|mix\.exs|Package\.swift|dune|BUILD"
    r"|(Rake|Gem)file|(Task|gulp|Grunt)file\.\w+|Makefile\.(am|PL)|(GNUm|M|m)akefile|[Jj]ustfile|configure|(gradle|mvn)w"
    r"|[^/]*\.(gradle(\.kts)?|cmake|mk|bazel|cabal|gemspec|[cf]sproj|config\.[cm]?[jt]s)|gradle\.properties)\Z"
)
"""Programs that describe a build."""
CI = re.compile(
    r"^(\.github/(workflows|actions)/|\.(circleci|buildkite|woodpecker|ci)/|\.(forgejo|gitea)/workflows/|Jenkinsfile"
    r"|\.?(gitlab-ci|travis|drone|cirrus|woodpecker|appveyor|(azure|bitbucket)-pipelines)\.ya?ml\Z)"
)
_SOURCE = re.compile(
    r"\.(py[xi]?|[cm]?[jt]sx?|vue|svelte|astro|coffee|[ch](c|h|pp|xx)?|cu|mm?|rs|go|zig|d|nim|swift|java|kts?|scala"
    r"|groovy|clj[sc]?|[cf]s|vb|rb|cr|php|p[lm]|t|lua|tcl|[rR]|jl|dart|exs?|erl|gleam|hs|mli?|elm|el|lisp|scm|rkt"
    r"|(ba|z)?sh|bats|fish|ps1|awk|[fF]9[05]|ad[bs]|pas|sol|s?v)\Z"
)
_TEST_FOLDER = re.compile(
    r"(^|/)((?i:(\w+[_.-])?tests?|test[_-]?(data|suite|cases|fixtures))|[a-z]+Test|e2e|cypress"
    r"|__(tests?|snapshots|mocks|fixtures)__)/|^(?!(.*/)?(src|lib|docs?)/)(.*/)?specs?/(?!.*\.md\Z)|^t/"
    r"|\.(snap|golden)\Z"
)
_TEST_CASE = re.compile(
    r"(^|/)(test[_-]|Test[A-Z])[^/]*\Z|([_.-](tests?|unittest)|[.-]spec|\.cy|[a-z0-9]Tests?)\.\w+\Z"
    r"|_spec\.(rb|lua|js)\Z"
)
_TEST_PROGRAM = re.compile(r"(run[_-]?)?tests?|conftest|setupTests")
_SETTINGS = re.compile(
    r"\.([\w-]+?)(?:rc|ignore)?(?:\.\w+)?|([\w-]+?)(?:rc|(?:\.(?:config|conf|setup|workspace)|config(?=\.))\.[\w.]+"
    r"|\.(?:toml|ini|cfg|jsonc?|ya?ml|xml|neon)(?:\.dist)?)"
)
_HOOKS = re.compile(r"(^|/)((site|user)customize\.py|\.mvn/\w+\.config|mocha\.opts|[^/]*\.runsettings)\Z")


def stem(path: str) -> str:
    return posixpath.basename(path).partition(".")[0]


def is_source(path: str) -> bool:
    return bool(_SOURCE.search(path))


def is_test_case(path: str) -> bool:
    """Return whether a runner would collect the file because of its name."""
    return bool(_TEST_CASE.search(path)) and is_source(path) and not _TEST_PROGRAM.fullmatch(stem(path))


def is_test(path: str) -> bool:
    """Return whether a file holds only tests, their helpers or their data."""
    if MANIFEST.search(path) or BUILD.search(path) or CI.search(path) or stem(path) == "README":
        return False
    named = bool(_TEST_PROGRAM.fullmatch(stem(path))) and is_source(path)
    return named or is_test_case(path) or bool(_TEST_FOLDER.search(path))


def configures(path: str, tools: set[str]) -> bool:
    """Return whether a file is named as the settings of one of `tools`, or is loaded before any test."""
    named = _SETTINGS.fullmatch(posixpath.basename(path))
    return bool(_HOOKS.search(path) or (named and (named[1] or named[2]) in tools))
