// The shell command that pulls one version from the node.
import { harmless } from "./dom.js";
import { isTagged, nameOf, partsOf } from "./names.js";

const MOST_FILES = 50;

const quoted = (word) => (/^[\w@%+:,./-][\w@%+=:,./-]*$/.test(word) ? word : `'${word.replaceAll("'", "'\\''")}'`);

// A template whose values are words, or lists of words. An empty list leaves no space behind.
const shell = (texts, ...values) => values.reduce((line, value, at) => {
  const words = [value].flat().map(quoted).join(" ");
  return `${words ? line : line.trimEnd()}${words}${texts[at + 1]}`;
}, texts[0]);

const storedFiles = ({ files }) => files.filter(({ missing }) => !missing);

function model({ artifact, repository, url }) {
  const [, type, name = repository] = repository.match(/^(dataset|space)s\/(.+)$/s) ?? [];
  // An offline node lacks the files that were left out, and another one would fetch them.
  const chosen = artifact.omitted_files || (artifact.offline && !artifact.complete) ? storedFiles(artifact).map((file) => file.name) : [];
  const files = chosen.length <= MOST_FILES ? chosen.filter((file) => !file.startsWith("-")) : [];
  return shell`HF_ENDPOINT=${url} hf download ${name} ${files} ${type ? ["--repo-type", type] : []} --revision ${artifact.revision}`;
}

// A tag has `_` in place of the `+` of a chart's version.
function chart({ artifact, repository, version, host, isPlain }) {
  const reference = isTagged(artifact) ? [`oci://${host}/${repository}`, "--version", version.replace("_", "+")] : [`oci://${host}/${repository}@${version}`];
  return shell`helm install ${repository.split("/").pop()} ${reference} ${isPlain ? ["--plain-http"] : []}`;
}

function image({ artifact, repository, version, host, isPlain }) {
  const [, owner, name] = repository.match(/^[^/]+\.ollama\.[^/]+\/([^/]+)\/([^/]+)$/) ?? [];
  if (!name || !isTagged(artifact)) return shell`docker pull ${`${host}/${repository}${isTagged(artifact) ? ":" : "@"}${version}`}`;
  const folder = owner === "library" ? "_ollama" : `_ollama__${owner}`;
  return shell`ollama pull ${isPlain ? ["--insecure"] : []} ${`${host}/${folder}/${name}:${version}`}`;
}

// The login of pip, conda and Go is a list of variables that hold the mirror's URL. A URL in the command would override it.
function wheel({ repository, version, url, host, isPlain, login }) {
  if (login) return `${login} ${shell`pip install ${`${repository}==${version}`}`}`;
  const trust = isPlain && !/^(127\.|\[::1\])/.test(host) ? ["--trusted-host", host] : [];
  return shell`pip install --index-url ${`${url}/simple/`} ${trust} ${`${repository}==${version}`}`;
}

function conda({ repository, version, url, login }) {
  const channel = repository.split("/");
  const name = channel.pop();
  if (login && channel.length) return `${login} ${shell`conda install --override-channels -c ${channel.join("/")} ${`${name}==${version}`}`}`;
  return shell`conda install --override-channels -c ${[url, ...channel].join("/")} ${`${name}==${version}`}`;
}

// For the clients that take a mirror only from a file of settings.
function download({ artifact, url, path }) {
  const urls = storedFiles(artifact).slice(0, MOST_FILES).map((file) => `${url}/${file.path.slice(path.length)}`);
  if (urls.length === 1) return shell`curl -fgL -o ${storedFiles(artifact)[0].name.split("/").pop()} ${urls}`;
  return urls.length ? shell`curl -fgL --remote-name-all ${urls}` : null;
}

const COMMANDS = {
  huggingface: model,
  docker: image,
  pypi: wheel,
  conda,
  npm: ({ repository, version, url }) => shell`npm install --registry ${`${url}/`} ${`${repository}@${version}`}`,
  go: ({ repository, version, url, login }) => `${login ?? shell`GOPROXY=${url}`} ${shell`go mod download ${`${repository}@${version}`}`}`,
};

// In fish, a backslash escapes a quote even between quotes.
const isAmbiguous = (command) => /[\n\\]/.test(command.replaceAll("'\\''", ""));

// Helm has a login of its own.
export function loginCommand(isChart, { url, login }) {
  const [scheme, , host] = url.split("/");
  return isChart ? shell`echo "$TOKEN" | helm registry login ${host} -u team --password-stdin ${scheme === "http:" ? ["--plain-http"] : []}` : login;
}

// `artifact` has its files, and says whether it is a `chart`. Null: it has no version, or a name that a program or a terminal would misread.
export function pullCommand(artifact, { url, path, login }) {
  const { kind, repository, version } = partsOf(nameOf(artifact));
  if (!version || /(^|\/)-/.test(repository)) return null;
  const command = (artifact.chart ? chart : COMMANDS[kind] ?? download)({ artifact, repository, version, url, path, login, host: url.split("/")[2], isPlain: url.startsWith("http:") });
  return command && command === harmless(command) && !isAmbiguous(command) ? command : null;
}
