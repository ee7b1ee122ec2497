//! `hf`, transformers, datasets and llama.cpp, with a stand-in for the hub that redirects to a second server.
use super::hub::hub;
use super::site::{Mirror, Site};
use crate::clients::are_there;

const ENDPOINT: &str = "
export HF_ENDPOINT=http://$NODE/huggingface MODEL_ENDPOINT=http://$NODE/huggingface/
export HF_HUB_DISABLE_TELEMETRY=1 HF_HUB_DISABLE_UPDATE_CHECK=1 HF_UPDATE_DOWNLOAD_COUNTS=0
";

pub(super) const MODEL: &str = r#"
cp "$PAYLOAD" model.safetensors
echo '{"model_type": "gpt2"}' > config.json
echo '{"tokenizer_class": "PreTrainedTokenizerFast"}' > tokenizer_config.json
echo '{"version": "1.0", "added_tokens": [], "model": {"type": "WordLevel", "vocab": {"a": 0}, "unk_token": "a"}}' > tokenizer.json
"#;

pub(super) const HF: &str = "
hf download acme/demo --local-dir model
grep -q gpt2 model/config.json
cp model/model.safetensors got
";

/// It looks for a dozen optional files. Without PyTorch it loads no weights, so they are fetched as it would.
const TRANSFORMERS: &str = r#"
"$(dirname "$(command -v transformers)")/python" - <<'END'
import shutil, transformers
transformers.AutoConfig.from_pretrained("acme/demo")
transformers.AutoTokenizer.from_pretrained("acme/demo")
shutil.copy(transformers.utils.cached_file("acme/demo", "model.safetensors"), "got")
END
"#;

const DATASET: &str = r#"
"$(dirname "$(command -v datasets-cli)")/python" - <<'END'
import os, pyarrow, pyarrow.parquet
table = pyarrow.table({"bytes": [open(os.environ["PAYLOAD"], "rb").read()]})
pyarrow.parquet.write_table(table, "train.parquet", write_statistics=False)
END
"#;

const DATASETS: &str = r#"
"$(dirname "$(command -v datasets-cli)")/python" - <<'END'
import datasets
open("got", "wb").write(datasets.load_dataset("acme/demo")["train"][0]["bytes"])
END
"#;

const GGUF: &str = r#"cp "$PAYLOAD" demo-Q4_K_M.gguf"#;

/// The payload is no model, so the server ends after its download.
const LLAMA_CPP: &str = r#"
llama-server --host "$HOME/llama.sock" -hf acme/demo || true
cp "$(find .cache -name '*demo-Q4_K_M.gguf')" got
"#;

fn start<'a>(site: &'a Site, files: &str) -> Mirror<'a> {
    let storage = site.static_server();
    site.fill(&storage, files);
    site.mirror("huggingface", "", vec![hub(site.files(), &storage), storage])
}

/// The client works while the hub is well, and without the hub after its own pull and after `warm`.
fn check(files: &str, name: &str, client: &str) {
    let client = [ENDPOINT, client].concat();
    start(&Site::new(), files).serves(&client);
    start(&Site::new(), files).serves_after_warm(name, &client);
}

#[test]
#[ignore = "a step of its own: cargo xtask test --clients"]
fn hf_downloads_a_model() {
    if are_there(&["hf"]) {
        check(MODEL, "huggingface:acme/demo", HF);
    }
}

#[test]
#[ignore = "a step of its own: cargo xtask test --clients"]
fn transformers_loads_a_model() {
    if are_there(&["transformers", "hf"]) {
        check(MODEL, "huggingface:acme/demo", TRANSFORMERS);
        let [first, second] = [HF, TRANSFORMERS].map(|client| [ENDPOINT, client].concat());
        start(&Site::new(), MODEL).serves_after(&first, &second);
    }
}

#[test]
#[ignore = "a step of its own: cargo xtask test --clients"]
fn datasets_loads_a_dataset() {
    if are_there(&["datasets-cli"]) {
        check(DATASET, "huggingface:datasets/acme/demo", DATASETS);
    }
}

#[test]
#[ignore = "a step of its own: cargo xtask test --clients"]
fn llama_cpp_downloads_a_model() {
    if are_there(&["llama-server"]) {
        check(GGUF, "huggingface:acme/demo", LLAMA_CPP);
    }
}
